"""`sixfold service`: runs a deployment as a systemd service, which starts at boot."""

import os
import pwd
import re
import subprocess
import sys
from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

from launcher.data_directory import DataDirectory
from sixfold.display.output import console
from sixfold.errors import CommandFailed
from sixfold.local.starting import check_exists
from sixfold.local.stop import running
from sixfold.local.systemd import HEADER, UNITS, unit_text
from sixfold.options import DEFAULT_DIR, Dir


class Action(StrEnum):
    """What to do with the unit."""

    INSTALL = "install"
    PRINT = "print"
    REMOVE = "remove"


def _parse_name(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z][\w-]{0,63}", text, re.ASCII):
        raise typer.BadParameter("use a letter, and then up to 63 letters, digits, hyphens and underscores")
    return text


def service(
    action: Annotated[Action, typer.Argument(metavar="ACTION", help="install, print or remove.")],
    dir: Dir = DEFAULT_DIR,
    name: Annotated[
        str, typer.Option("--name", parser=_parse_name, metavar="NAME", help="Name of the unit.")
    ] = "sixfold",
) -> None:
    """Run a deployment as a systemd service, which starts at boot.

    `install` writes the unit, enables it and starts it. `remove` stops it
    and deletes the unit; the data is kept. Both need root. `print` only shows
    the unit.

    The service runs as the owner of the data directory, and never creates a
    deployment: run `sixfold up` or `sixfold join` as that user first.
    """
    folder, unit = DataDirectory(dir), UNITS / f"{name}.service"
    if action is Action.PRINT:
        typer.echo(_unit_of(folder), nl=False)
        return
    if not Path("/run/systemd/system").is_dir():
        raise CommandFailed(
            "this machine does not run systemd: let its init system run `sixfold up --existing`"
        )
    if os.geteuid() != 0:
        raise CommandFailed(f"only root can change {unit}: run this command with sudo")
    if unit.exists() and not unit.read_text(errors="replace").startswith(HEADER):
        raise CommandFailed(f"Sixfold has not written {unit}: delete it yourself, or choose another --name")
    if action is Action.INSTALL:
        _install(folder, unit)
    else:
        _remove(unit)


def _unit_of(folder: DataDirectory) -> str:
    check_exists(folder)
    owner = folder.spec_file.stat().st_uid
    if owner == 0:
        raise CommandFailed(
            f"root has created the deployment in {folder.path}, but the service runs as an unprivileged user:"
            " create the deployment as that user"
        )
    try:
        user = pwd.getpwuid(owner).pw_name
    except KeyError:
        raise CommandFailed(
            f"{folder.spec_file} belongs to the user ID {owner}, which has no account"
        ) from None
    return unit_text([sys.executable, "-P", "-m", "sixfold"], folder.path, user)


def _install(folder: DataDirectory, unit: Path) -> None:
    text = _unit_of(folder)
    mounts = next(line for line in text.splitlines() if line.startswith("RequiresMountsFor="))
    if unit.exists() and mounts not in unit.read_text().splitlines():
        raise CommandFailed(f"{unit} runs another data directory: remove it first, or choose another --name")
    unit.write_text(text)
    unit.chmod(0o644)
    _systemctl("daemon-reload")
    _systemctl("enable", unit.name)
    console.out(f"Installed {unit}. It starts at boot.")
    if not running(folder, folder.load()):
        _systemctl("start", "--no-block", unit.name)
        console.out(f"It is starting: see `systemctl status {unit.stem}`.")
    elif subprocess.run(["systemctl", "is-active", "--quiet", unit.name]).returncode:
        console.out(
            "The deployment runs outside the service. To hand it over, run `sixfold down` as its owner, and"
            f" then `sudo systemctl start {unit.stem}`."
        )


def _remove(unit: Path) -> None:
    if not unit.exists():
        console.out(f"There is no {unit}, so nothing was removed.")
        return
    _systemctl("disable", "--now", unit.name)
    unit.unlink()
    _systemctl("daemon-reload")
    console.out(f"Stopped and removed {unit}. The data is kept.")


def _systemctl(*arguments: str) -> None:
    done = subprocess.run(["systemctl", *arguments], capture_output=True, text=True)
    if done.returncode:
        raise CommandFailed(f"`systemctl {' '.join(arguments)}` failed: {done.stderr}")
