"""`sixfold doctor`: checks a machine before or after set-up, and prints the fix for each finding."""

from typing import Final

import typer
from rich.text import Text

from runtime.data_directory import DataDirectory
from sixfold.display.output import console, print_json
from sixfold.engines import EngineOption
from sixfold.local.health_checks import findings
from sixfold.local.options import BasePort
from sixfold.local.settings import Settings, saved_or_new_spec
from sixfold.options import DEFAULT_DIR, AsJson, Dir

_COLOURS: Final = {"ok": "green", "warning": "yellow", "error": "red"}


def doctor(
    dir: Dir = DEFAULT_DIR,
    engine: EngineOption = None,
    base_port: BasePort = None,
    as_json: AsJson = False,
) -> None:
    """Check this machine and its deployment, and print the fix for each finding.

    It checks FUSE and user namespaces, ports, disk space and fsync latency.
    If the data directory has a deployment, it also checks the certificate,
    the clocks, the backup of `main`, the redundancy, and that other local
    users need a password. Otherwise --engine and --base-port choose the
    ports to check.

    Exit status 1 means that it found an error. Warnings do not change it.

    Example:
        sixfold doctor
    """
    folder = DataDirectory(dir)
    found = list(findings(folder, saved_or_new_spec(folder, Settings(engine=engine, base_port=base_port))))
    if as_json:
        print_json([each._asdict() for each in found])
    else:
        for check, level, message in found:
            console.print(
                Text.assemble((f"{level:9}", _COLOURS[level]), f"{check:13}{message}"), soft_wrap=True
            )
    if any(each.level == "error" for each in found):
        raise typer.Exit(1)
