"""Finds and checks PostgreSQL's programs: those installed with Sixfold, or those that the user names.

    python -m db_instance.engines.postgres.binaries BINDIR

checks programs and settings before a deployment stores them. An empty BINDIR means the installed programs.
The settings are a JSON list of NAME=VALUE on standard input.
"""

import json
import mmap
import re
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cluster.settings.postgres_settings import refused
from db_instance.config import setting_of
from db_instance.engines.engine import EngineError
from db_instance.engines.private_arguments import run_check
from runtime.programs import POSTGRES, postgres_library

_OLDEST_MAJOR: Final = 15
_TIMEOUT_S: Final = 30.0


@dataclass(frozen=True, slots=True)
class Binaries:
    """An installation of PostgreSQL: its `bin` directory and its version."""

    folder: Path
    major: int
    icu: str = ""
    """The version of the ICU collation library; empty if the programs were built without ICU."""
    release: str = ""
    """The full version, such as "17.10"."""
    has_ldap: bool = True
    """PostgreSQL passes IAM tokens to its instance through LDAP."""

    def program(self, name: str) -> str:
        return str(self.folder / name)

    def library(self, name: str) -> Path:
        """Return the path of a shared library that comes with the server."""
        if found := postgres_library(self.folder, name, str(self.major)):
            return found
        raise EngineError(
            f"--postgres {self.folder}: the library {name}.so is not in a directory `lib` beside it"
        )

    def control_files(self, extensions: Iterable[str]) -> list[Path]:
        """Return the control files of those of the extensions that are installed."""
        folders = ("share", "share/postgresql", "share/pgsql", f"../../../share/postgresql/{self.major}")
        files = (
            self.folder.parent / each / f"extension/{name}.control" for name in extensions for each in folders
        )
        return [file.resolve() for file in files if file.exists()]


def find_binaries(folder: Path | None) -> Binaries:
    """Check the directory with `postgres`, `initdb` and the other programs. None means the installed programs."""
    if folder is None and not POSTGRES.is_in(POSTGRES.installed):
        raise EngineError(
            f"PostgreSQL is not in {POSTGRES.installed}: `sixfold up` downloads it when it starts a cluster"
        )
    server = (folder or POSTGRES.installed / "bin") / "postgres"
    try:
        answer = subprocess.run([server, "--version"], capture_output=True, text=True, timeout=_TIMEOUT_S)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise EngineError(f"--postgres {server.parent}: {server} does not run: {error}") from None
    version = re.match(r"postgres \(PostgreSQL\) ((\d+)(\.\d+)?)", answer.stdout)
    if version is None:
        raise EngineError(f"--postgres {server.parent}: {server} is not PostgreSQL: {answer.stderr.strip()}")
    major = int(version[2])
    if major < _OLDEST_MAJOR:
        raise EngineError(
            f"--postgres {server.parent}: this is PostgreSQL {major}; version {_OLDEST_MAJOR} or newer is needed"
        )
    icu, has_ldap = _libraries_of(server)
    # `postgres` may be a link into another directory. The libraries are beside the real file.
    return Binaries(server.resolve().parent, major, icu, version[1], has_ldap)


async def data_version(read: Callable[[str], Awaitable[bytes | None]]) -> str | None:
    """See `EngineKind.data_version`."""
    text = (await read("data/PG_VERSION") or b"").decode(errors="replace").strip()
    if text and not re.fullmatch(r"[0-9]{1,3}", text):
        raise EngineError("the volume's file PG_VERSION is corrupt: backtrack to an earlier time")
    return text or None


def _libraries_of(server: Path) -> tuple[str, bool]:
    """Return the server's ICU version, which is the suffix of the names of ICU's functions, and whether it uses LDAP."""
    with server.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as program:
        found = re.search(rb"ucol_open_(\d+)", program)
        return found[1].decode() if found else "", program.find(b"ldap_simple_bind_s") >= 0


def check_settings(binaries: Binaries, settings: Mapping[str, str]) -> None:
    """Raise EngineError if PostgreSQL does not know a setting, or refuses its value."""
    if not settings:
        return
    for name in settings:
        if (reason := refused(name)) is not None:
            raise EngineError(f"--set {name}: {reason}")
    # `postgres -C` reads all settings, prints one of them and exits. It needs a directory, but no database in it.
    command = [str(binaries.folder / "postgres"), "-C", "port", "-D", "/", "-c", "config_file=/dev/null"]
    private = [f"-c{name}={value}" for name, value in settings.items()]
    answer = run_check([*command, "-c", "log_line_prefix=", *private], private, _TIMEOUT_S)
    if answer.returncode != 0:
        raise EngineError(f"--set: {answer.stderr.strip().removeprefix('FATAL:').strip()}")


def main(folder: str, settings: Iterable[str]) -> None:
    try:
        check_settings(find_binaries(Path(folder) if folder else None), dict(map(setting_of, settings)))
    except EngineError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main(sys.argv[1], json.load(sys.stdin))
