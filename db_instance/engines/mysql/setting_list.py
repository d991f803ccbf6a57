"""Lists MySQL's settings, as db_instance/engines/setting_list.py describes."""

import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from cluster.settings.mysql_settings import FIXED, refused
from cluster.settings.parameters import ListedSetting
from db_instance.engines.mysql.configuration import aurora
from db_instance.engines.mysql.configuration.settings import with_defaults
from db_instance.engines.setting_list import output_of, print_settings

_OPTION: Final = re.compile(r"^([a-z][a-z0-9-]+) {2,}(?:\(No default value\)|(.*))$", re.MULTILINE)
_OF_MACHINE: Final = ("innodb_buffer_pool_size", "replica_parallel_workers")


def _of_server(bindir: Path) -> Iterator[ListedSetting]:
    """Values that depend on the machine are left out."""
    text = output_of(bindir / "mysqld", "--no-defaults", "--verbose", "--help")
    for option, value in _OPTION.findall(text.rpartition("\n----------")[2]):
        name = option.replace("-", "_")
        is_known = value and "/" not in value and name not in _OF_MACHINE
        if not refused(name, value):
            yield ListedSetting(name, {"TRUE": "1", "FALSE": "0"}.get(value, value) if is_known else None)


def main(series: str, bindir: str) -> None:
    major, minor = map(int, series.split("."))
    defaults = with_defaults(aurora.default_settings((major, minor), {}))
    ours = {**defaults, **FIXED, "binlog_format": "ROW", "binlog_expire_logs_auto_purge": "ON"}
    print_settings(_of_server(Path(bindir)), ours)


if __name__ == "__main__":
    main(*sys.argv[1:])
