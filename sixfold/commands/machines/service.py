"""Installs and removes the systemd service of a deployment."""

import os
import pwd
import re
import subprocess
import sys
from pathlib import Path

import typer

from cluster.errors import CommandFailed
from runtime.data_directory import DataDirectory
from sixfold.display.output import console
from sixfold.local.starting import check_exists
from sixfold.local.stop import running
from sixfold.local.systemd import HEADER, unit_text


def parse_unit_name(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z][\w-]{0,63}", text, re.ASCII):
        raise typer.BadParameter("use a letter, and then up to 63 letters, digits, hyphens and underscores")
    return text


def check_can_change(unit: Path) -> None:
    if not Path("/run/systemd/system").is_dir():
        raise CommandFailed(
            "this machine does not run systemd: let its init system run `sixfold up --existing`"
        )
    if os.geteuid() != 0:
        raise CommandFailed(f"only root can change {unit}: run this command with sudo")
    if unit.exists() and not unit.read_text(errors="replace").startswith(HEADER):
        raise CommandFailed(f"Sixfold has not written {unit}: delete it yourself, or choose another --name")


def unit_of(folder: DataDirectory) -> str:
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


def install_unit(folder: DataDirectory, unit: Path) -> None:
    text = unit_of(folder)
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


def remove_unit(unit: Path) -> None:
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
