"""Creates a new database on an empty volume."""

import secrets
import shlex
from collections.abc import Mapping
from importlib.resources import files
from typing import Final

from db_instance.engines.data_directory import move_to_volume, output_of
from db_instance.engines.engine import EngineEnvironment, EngineError
from db_instance.engines.mysql.binaries import MysqlBinaries
from db_instance.engines.mysql.configuration import aurora
from db_instance.engines.mysql.configuration.accounts import PASSWORD_FILE, first_statements, privileges_of
from db_instance.engines.mysql.configuration.settings import arguments_of, options, with_defaults
from db_instance.engines.mysql.sandbox import MysqlSandbox
from db_instance.engines.paths import LOCAL
from db_instance.engines.private_arguments import with_placeholders

_MADE: Final = f"{LOCAL}/new"

_SETTINGS: Final = {
    "datadir": _MADE,
    "tmpdir": f"{LOCAL}/tmp",
    "init_file": f"{LOCAL}/new.sql",
    "partial_revokes": "ON",
    # An interrupted attempt is repeated from the start, so nothing needs a sync.
    "innodb_flush_method": "nosync",
    "innodb_doublewrite": "OFF",
    "innodb_use_native_aio": "OFF",
    "innodb_extend_and_initialize": "OFF",
}

_FIXED_AT_CREATION: Final = ("character_set_server", "collation_server", "lower_case_table_names")
"""The user's settings that must be known when a database is created."""


async def create_database(
    env: EngineEnvironment, sandbox: MysqlSandbox, chosen: Mapping[str, str], *, aurora_defaults: bool
) -> None:
    """Run `mysqld --initialize-insecure`, and move the result to the volume. After an interruption, call this again."""
    replica_password = secrets.token_hex(16)  # MySQL takes up to 32 characters for replication
    privileges = privileges_of(sandbox.binaries.version.series, aurora_defaults=aurora_defaults)
    statements = "".join(
        f"{each};\n" for each in first_statements(env.password, replica_password, privileges)
    )
    statements += aurora.script(privileges) if aurora_defaults else ""
    script = sandbox.folder.write("new.sql", (statements + await _time_zones(sandbox.binaries)).encode())
    at_creation = {name: value for name, value in with_defaults(chosen).items() if name in _FIXED_AT_CREATION}
    server = [
        "mysqld",
        *options({**sandbox.binaries.settings, **at_creation, **_SETTINGS}),
        "--initialize-insecure",
    ]
    words, variables = with_placeholders(server, arguments_of(chosen))
    try:
        # After a clean shutdown the redo log is not needed: the first start creates an empty one.
        await sandbox.run(
            f"rm -rf {_MADE} && {shlex.join(words)} && rm -f '{_MADE}/#innodb_redo/'*", variables=variables
        )
    finally:
        script.unlink()
    sandbox.folder.write(f"new/{PASSWORD_FILE}", replica_password.encode())
    await move_to_volume(env, sandbox.folder.path / "new")


async def _time_zones(binaries: MysqlBinaries) -> str:
    """Return SQL that fills MySQL's time zone tables.

    MySQL needs files that list every daylight saving transition. Those of pytz do; a system's files may be missing,
    or have rules instead.
    """
    program = binaries.folder / "mysql_tzinfo_to_sql"
    sql = await output_of(program, str(files("pytz") / "zoneinfo")) if program.exists() else None
    if not sql:
        raise EngineError(f"{program} does not run; a new database needs it for its time zones")
    return f"USE mysql;\n{sql}"
