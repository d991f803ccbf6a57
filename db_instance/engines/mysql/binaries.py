"""Finds and checks MySQL's programs: those that Sixfold has downloaded, or those that the user names.

    python -m db_instance.engines.mysql.binaries BINDIR

checks programs and settings before a deployment stores them, and prints the version. An empty BINDIR means the
downloaded programs. The settings are a JSON list of NAME=VALUE on standard input.
"""

import json
import re
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from cluster.settings.mysql_settings import normal, refused, without_ignored
from db_instance.config import setting_of
from db_instance.engines.engine import EngineError
from db_instance.engines.mysql.configuration.accounts import PASSWORD_FILE
from db_instance.engines.mysql.configuration.settings import arguments_of, options, with_defaults
from db_instance.engines.private_arguments import run_check
from runtime.programs import MYSQL


class MysqlVersion(NamedTuple):
    """A version of MySQL."""

    major: int
    minor: int
    patch: int

    @property
    def series(self) -> tuple[int, int]:
        return self.major, self.minor

    def __str__(self) -> str:
        return f"{self.major}.{self.minor}.{self.patch}"


_OLDEST: Final = MysqlVersion(8, 0, 30)
"""Earlier releases lack settings that Sixfold needs, such as innodb_redo_log_capacity."""
HISTORY: Final = "mysql_upgrade_history"
INFO: Final = "mysql_upgrade_info"
"""The files in which MySQL records the version of its data: the first since 8.4, the second in 8.0."""
_TIMEOUT_S: Final = 30.0
_PROBLEM: Final = re.compile(r"\[ERROR\] \[MY-\d+\] \[\w+\] (.*)|\[Warning\] \[MY-\d+\] \[\w+\] (option .*)")
"""This also matches warnings, because MySQL only warns about a value that it has adjusted."""


@dataclass(frozen=True, slots=True)
class MysqlBinaries:
    """An installation of MySQL: its `bin` directory and its version."""

    folder: Path
    """The directory with `mysqld`."""
    version: MysqlVersion

    @property
    def release(self) -> str:
        return str(self.version)

    @property
    def settings(self) -> dict[str, str]:
        """The settings that locate the server's own files. A build may have been moved from its configured prefix."""
        base = self.folder.parent
        candidates = {
            "plugin_dir": ("lib/plugin", "lib*/mysql/plugin"),
            "lc_messages_dir": ("share/mysql*",),
            "character_sets_dir": ("share/mysql*/charsets",),
        }
        found = {
            name: str(path) for name, places in candidates.items() for at in places for path in base.glob(at)
        }
        return {"basedir": str(base), **found}


def find_binaries(folder: Path | None) -> MysqlBinaries:
    """Check the directory with `mysqld`. None means the downloaded programs."""
    if folder is None and not MYSQL.is_in(MYSQL.installed):
        raise EngineError(f"MySQL is not in {MYSQL.installed}: download it with `sixfold up --engine mysql`")
    server = (folder or MYSQL.installed / "bin") / "mysqld"
    try:
        answer = subprocess.run(
            [server, "--no-defaults", "--version"], capture_output=True, text=True, timeout=_TIMEOUT_S
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise EngineError(f"--mysql {server.parent}: {server} does not run: {error}") from None
    found = re.search(r"mysqld\s+Ver (\d+)\.(\d+)\.(\d+)", answer.stdout)
    if found is None or "MariaDB" in answer.stdout:
        raise EngineError(
            f"--mysql {server.parent}: {server} is not MySQL: {(answer.stdout + answer.stderr).strip()}"
        )
    if (version := MysqlVersion(*map(int, found.groups()))) < _OLDEST:
        raise EngineError(
            f"--mysql {server.parent}: this is MySQL {version}; version {_OLDEST} or newer is needed"
        )
    return MysqlBinaries(server.resolve().parent, version)


async def data_version(read: Callable[[str], Awaitable[bytes | None]]) -> str | None:
    """See `EngineKind.data_version`."""
    if not await read(f"data/{PASSWORD_FILE}"):
        return None
    return str(version_in(await read(f"data/{HISTORY}") or await read(f"data/{INFO}") or b"") or "")


def version_in(content: bytes) -> MysqlVersion | None:
    """Return the last version in the file HISTORY or INFO; None if a crash has emptied it."""
    found = re.findall(rb'(?:^|"version"\s*:\s*")(\d+)\.(\d+)\.(\d+)', content)
    return MysqlVersion(*map(int, found[-1])) if found else None


def check_settings(binaries: MysqlBinaries, settings: Mapping[str, str]) -> None:
    """Raise EngineError if MySQL does not know a setting, or refuses its value."""
    if not settings:
        return
    chosen = without_ignored({normal(name): value for name, value in settings.items()})
    for name, value in chosen.items():
        if (reason := refused(name, value)) is not None:
            raise EngineError(f"--set {name}: {reason}")
    words = [
        *options({**binaries.settings, **with_defaults(chosen)}),
        "--log_error_verbosity=2",
        "--validate-config",
    ]
    answer = run_check([str(binaries.folder / "mysqld"), *words], arguments_of(chosen), _TIMEOUT_S)
    if found := _PROBLEM.search(answer.stderr):
        raise EngineError(f"--set: {found[1] or found[2]}")
    if answer.returncode != 0:
        raise EngineError(f"--set: {answer.stderr.strip()}")


def main(folder: str, settings: Iterable[str]) -> None:
    try:
        binaries = find_binaries(Path(folder) if folder else None)
        check_settings(binaries, dict(map(setting_of, settings)))
    except EngineError as error:
        sys.exit(str(error))
    print(binaries.version)


if __name__ == "__main__":
    main(sys.argv[1], json.load(sys.stdin))
