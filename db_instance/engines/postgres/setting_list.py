"""Lists PostgreSQL's settings, as db_instance/engines/setting_list.py describes."""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from cluster.settings.parameters import ListedSetting
from cluster.settings.postgres_settings import FIXED, REQUIRE_PASSWORDS
from db_instance.engines.postgres.configuration import aurora
from db_instance.engines.postgres.configuration.settings import DEFAULTS
from db_instance.engines.postgres.replication.feedback import FEEDBACK
from db_instance.engines.setting_list import output_of, print_settings

_TYPES: Final = {"BOOLEAN": "boolean", "INTEGER": "integer", "REAL": "float"}
_SWITCHES: Final = ("rds.force_ssl", "rds.logical_replication", REQUIRE_PASSWORDS)


def _of_server(bindir: Path) -> Iterator[ListedSetting]:
    """The server's listing has no usable default values."""
    for line in output_of(bindir / "postgres", "--describe-config").splitlines():
        name, context, _, kind, _, least, most, description, *_ = line.split("\t")
        if context != "internal":
            yield ListedSetting(
                name.lower(),
                description=description,
                data_type=_TYPES.get(kind, "string"),
                allowed=f"{least}-{most}" if most else None,
                needs_restart=context == "postmaster",
            )


def main(series: str, bindir: str) -> None:
    ours = {**DEFAULTS, **FEEDBACK, **aurora.DEFAULTS, **FIXED, **dict.fromkeys(_SWITCHES, "0")}
    print_settings(_of_server(Path(bindir)), ours)


if __name__ == "__main__":
    main(*sys.argv[1:])
