"""Lists an engine's settings, with their values in a new cluster that has Aurora's defaults.

    python -m db_instance.engines.ENGINE.setting_list SERIES BINDIR

prints a JSON list of `cluster.settings.parameters.ListedSetting`. Without a server in BINDIR, it has only those that Sixfold
sets. This module has the part that the engines share.
"""

import json
import subprocess
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from cluster.settings.parameters import ListedSetting

_TIMEOUT_S: Final = 20.0


def output_of(server: Path, *arguments: str) -> str:
    if not server.exists():
        return ""
    return subprocess.run([server, *arguments], capture_output=True, text=True, timeout=_TIMEOUT_S).stdout


def print_settings(of_server: Iterable[ListedSetting], set_by_sixfold: Mapping[str, str]) -> None:
    found = {each.name: each for each in of_server}
    for name, value in set_by_sixfold.items():
        found[name] = found.get(name, ListedSetting(name))._replace(value=value, is_set_by_sixfold=True)
    print(json.dumps(list(found.values())))
