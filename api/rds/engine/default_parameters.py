"""The parameters of a default parameter group: those that the engine's server lists, with a new cluster's values."""

import asyncio
import json
import subprocess
import sys
from functools import lru_cache
from pathlib import Path
from typing import Final

from api.control_client import ControlClient
from api.errors import ApiError
from api.rds.engine.engines import binaries_of_family, engine_named
from api.records import Fields
from cluster.engine import EngineName
from cluster.settings.parameters import ListedSetting, why_refused
from runtime.installation import module_name

_TIMEOUT_S: Final = 60.0
_APPLY_TYPES: Final = {True: "static", False: "dynamic", None: None}


async def defaults_of_family(control: ControlClient, family: str) -> dict[str, Fields]:
    """Return the parameters by name. Until the engine is downloaded, they are only those that Sixfold sets."""
    engine = engine_named(family)
    series, bindir = binaries_of_family(control, family)
    try:
        listed = await asyncio.to_thread(_listed, engine, series, bindir, bindir.exists())
    except subprocess.SubprocessError:
        raise ApiError(
            "ServiceUnavailable", f"{engine.label} has not listed its parameters: try again", 503
        ) from None
    return {each.name: _fields(engine, each) for each in listed}


@lru_cache(maxsize=16)
def _listed(engine: EngineName, series: str, bindir: Path, is_installed: bool) -> list[ListedSetting]:
    """`is_installed` only makes the cache miss after a download."""
    module = module_name(f"db_instance.engines.{engine}.setting_list")
    command = [sys.executable, "-P", "-m", module, series, str(bindir)]
    printed = subprocess.run(command, stdout=subprocess.PIPE, timeout=_TIMEOUT_S, check=True).stdout
    return [ListedSetting(*each) for each in json.loads(printed)]


def _fields(engine: EngineName, setting: ListedSetting) -> Fields:
    # A setting with a fixed value accepts only that, so another one tells whether it can be modified.
    other_value = "O_DIRECT" if setting.name == "innodb_flush_method" else "other"
    return {
        "ParameterName": setting.name,
        "ParameterValue": setting.value,
        "Source": "system" if setting.is_set_by_sixfold else "engine-default",
        "Description": setting.description,
        "DataType": setting.data_type,
        "AllowedValues": setting.allowed,
        "ApplyType": _APPLY_TYPES[setting.needs_restart],
        "ApplyMethod": "pending-reboot",
        "IsModifiable": not why_refused(engine, setting.name, other_value),
    }
