"""The engines' RDS names, and their binaries on this machine."""

import asyncio
import sys
from typing import Final

from api.control_client import ControlClient
from api.errors import ApiError, invalid
from cluster.engine import EngineName
from cluster.parameters import validate_settings
from db_instance.engines.programs import PACKAGES
from launcher.data_directory import DataDirectory
from runtime.installation import module_name

ENGINES: Final[dict[str, str]] = {EngineName.POSTGRES: "aurora-postgresql", EngineName.MYSQL: "aurora-mysql"}

_WAIT_S: Final = 20.0
_fetches: Final[dict[EngineName, asyncio.Task[str]]] = {}
_subprocess_slots: Final = asyncio.Semaphore(2)


def engine_named(name: str) -> EngineName:
    """Return the engine for an RDS engine name or a parameter group family."""
    for engine, known in ENGINES.items():
        if name.lower().rstrip("0123456789.") == known:
            return EngineName(engine)
    raise invalid(f"Sixfold has no engine {name!r}: choose {' or '.join(ENGINES.values())}")


def engine_version(engine: str) -> str:
    return PACKAGES[engine].version


def family_of(engine: str) -> str:
    return ENGINES[engine] + engine_version(engine)


async def fetch_programs(control: ControlClient, engine: EngineName) -> None:
    """Download the engine on first use. A slow download continues in the background, and the client is told
    to retry.
    """
    package = PACKAGES[engine]
    if _bindir(control, engine) or package.is_in(package.installed):
        return
    if engine not in _fetches:
        fetch = _stderr_on_failure("db_instance.engines.programs", "--engine", engine, str(package.installed))
        _fetches[engine] = asyncio.create_task(fetch)
    task = _fetches[engine]
    await asyncio.wait([task], timeout=_WAIT_S)
    if not task.done():
        raise ApiError("ServiceUnavailable", f"{engine.label} is still being downloaded: try again", 503)
    _fetches.pop(engine, None)
    if stderr := task.result():
        raise invalid(f"{engine.label} is missing: {stderr}")


async def check_parameters(control: ControlClient, engine: EngineName, parameters: dict[str, str]) -> None:
    """Raise an error if Sixfold or the engine rejects one of the parameters."""
    arguments = [f"{name}={value}" for name, value in validate_settings(engine, parameters)]
    await fetch_programs(control, engine)
    try:
        async with asyncio.timeout(_WAIT_S), _subprocess_slots:
            stderr = await _stderr_on_failure(
                f"db_instance.engines.{engine}.binaries", _bindir(control, engine), *arguments
            )
    except TimeoutError:
        raise ApiError(
            "ServiceUnavailable", "checking the parameters took too long: try again", 503
        ) from None
    if stderr:
        raise invalid(f"{engine.label} rejected a parameter: {stderr.removeprefix('--set: ')}")


def _bindir(control: ControlClient, engine: EngineName) -> str:
    """Return the directory given with `up --postgres` or `up --mysql`, if any."""
    folder = DataDirectory(control.folder.parent)
    return folder.load().bindir(engine) if folder.exists() else ""


async def _stderr_on_failure(module: str, *arguments: str) -> str:
    """Run a Sixfold module as a subprocess. Return its stderr if it fails, and otherwise an empty string."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-P", "-m", module_name(module), *arguments, stderr=asyncio.subprocess.PIPE
    )
    try:
        _, printed = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
    if not process.returncode:
        return ""
    return " ".join(printed.decode(errors="replace").split()) or "it has failed"
