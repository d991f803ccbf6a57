"""Lists an engine's settings, with their values in a new cluster that has Aurora's defaults.

    python -m db_instance.engines.setting_list ENGINE SERIES BINDIR

prints a JSON list of `cluster.parameters.ListedSetting`. Without a server in BINDIR, it has only those that Sixfold
sets.
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from cluster import mysql_settings, postgres_settings
from cluster.engine import EngineName
from cluster.parameters import ListedSetting
from db_instance.engines.mysql import aurora as mysql_aurora
from db_instance.engines.mysql.settings import with_defaults
from db_instance.engines.postgres import aurora as postgres_aurora
from db_instance.engines.postgres.settings import DEFAULTS

_TIMEOUT_S: Final = 20.0
_POSTGRES_TYPES: Final = {"BOOLEAN": "boolean", "INTEGER": "integer", "REAL": "float"}
_MYSQL_OPTION: Final = re.compile(r"^([a-z][a-z0-9-]+) {2,}(?:\(No default value\)|(.*))$", re.MULTILINE)
_OF_MACHINE: Final = ("innodb_buffer_pool_size", "replica_parallel_workers")


def _set_by_sixfold(engine: EngineName, series: str) -> Mapping[str, str]:
    if engine is EngineName.POSTGRES:
        switches = ("rds.force_ssl", "rds.logical_replication", postgres_settings.REQUIRE_PASSWORDS)
        return {
            **DEFAULTS,
            **postgres_aurora.DEFAULTS,
            **postgres_settings.FIXED,
            **dict.fromkeys(switches, "0"),
        }
    major, minor = map(int, series.split("."))
    defaults = with_defaults(mysql_aurora.default_settings((major, minor), {}))
    return {**defaults, **mysql_settings.FIXED, "binlog_format": "ROW", "binlog_expire_logs_auto_purge": "ON"}


def _output_of(server: Path, *arguments: str) -> str:
    if not server.exists():
        return ""
    return subprocess.run([server, *arguments], capture_output=True, text=True, timeout=_TIMEOUT_S).stdout


def _of_postgres(bindir: Path) -> Iterator[ListedSetting]:
    """The server's listing has no usable default values."""
    for line in _output_of(bindir / "postgres", "--describe-config").splitlines():
        name, context, _, kind, _, least, most, description, *_ = line.split("\t")
        if context != "internal":
            yield ListedSetting(
                name.lower(),
                description=description,
                data_type=_POSTGRES_TYPES.get(kind, "string"),
                allowed=f"{least}-{most}" if most else None,
                needs_restart=context == "postmaster",
            )


def _of_mysql(bindir: Path) -> Iterator[ListedSetting]:
    """Values that depend on the machine are left out."""
    table = _output_of(bindir / "mysqld", "--no-defaults", "--verbose", "--help").rpartition("\n----------")[
        2
    ]
    for option, value in _MYSQL_OPTION.findall(table):
        name = option.replace("-", "_")
        is_known = value and "/" not in value and name not in _OF_MACHINE
        if not mysql_settings.refused(name, value):
            yield ListedSetting(name, {"TRUE": "1", "FALSE": "0"}.get(value, value) if is_known else None)


def main(engine_name: str, series: str, bindir: str) -> None:
    engine = EngineName(engine_name)
    found = {it.name: it for it in (_of_mysql if engine is EngineName.MYSQL else _of_postgres)(Path(bindir))}
    for name, value in _set_by_sixfold(engine, series).items():
        found[name] = found.get(name, ListedSetting(name))._replace(value=value, is_set_by_sixfold=True)
    print(json.dumps(list(found.values())))


if __name__ == "__main__":
    main(*sys.argv[1:])
