"""Copies the definitions of a MySQL database with mysqldump. row_copy.py copies the rows."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from tempfile import TemporaryFile
from typing import IO, Final, NamedTuple

from clients.deployment.engines import fetch
from clients.reporting import notice
from cluster.engine import EngineName
from cluster.imports import ImportSource
from cluster.settings.mysql_sessions import own_session
from operations.client_programs import NO_LOGIN_FILE, client_program
from operations.history.engine import Server
from operations.importing.pipelines import Program, authority_file, outputs_of, started
from operations.mysql.dumps import adapted
from operations.mysql.imports.events import with_disabled_events
from runtime.files.user_files import chunks_of
from runtime.network.addresses import host_and_port
from runtime.programs import MYSQL

IS_LIMITED: Final = (
    "@@sql_select_limit < 1e9 OR NOT @@sql_big_selects /*!50708 OR @@max_execution_time BETWEEN 1 AND 9999 */"
)
"""Whether a session's limits could shorten or stop mysqldump's queries."""

_MODES: Final = {
    "disable": "DISABLED",
    "prefer": "PREFERRED",
    "require": "REQUIRED",
    "verify-ca": "VERIFY_CA",
    "verify-full": "VERIFY_IDENTITY",
}
_CLIENT: Final = (
    "--no-defaults",
    "--protocol=TCP",
    "--max-allowed-packet=1G",
    "--default-character-set=utf8mb4",
)
_DUMP: Final = (
    "--no-data",
    "--single-transaction",
    "--set-gtid-purged=OFF",
    "--no-tablespaces",
    "--column-statistics=0",
    "--get-server-public-key",
)
_BEFORE_ROWS: Final = ("--routines", "--skip-triggers")
_AFTER_ROWS: Final = ("--no-create-db", "--no-create-info", "--triggers", "--events")
_LOAD: Final = (
    "--binary-mode",  # it also disables the client's commands, which a source could put into its dump
    "--local-infile=0",
    "--comments",
    # The source has accepted these definitions, perhaps in a session with other settings.
    f"--init-command={own_session({'explicit_defaults_for_timestamp': '1'})}",
)


class SchemaDump(NamedTuple):
    """Two scripts. Triggers and events come after the rows, so that they do not act on the copy."""

    before_rows: IO[bytes]
    after_rows: IO[bytes]


def _mysqldump(bindir: str, *, is_limited: bool) -> list[str]:
    """Return the start of the command. MySQL 8.0's mysqldump cannot lift limits, so a newer one then replaces it."""
    program = client_program(MYSQL, "mysqldump", bindir)
    if b"--init-command" not in outputs_of([Program([program, "--no-defaults", "--help"], NO_LOGIN_FILE)])[0]:
        if not is_limited:
            return [program, *_CLIENT]
        fetch(EngineName.MYSQL)
        program = client_program(MYSQL, "mysqldump", str(MYSQL.installed / "bin"))
    return [program, *_CLIENT, f"--init-command={own_session()}"]


@contextmanager
def schema_dump(source: ImportSource, bindir: str, *, is_limited: bool) -> Iterator[SchemaDump]:
    """`is_limited` is the value of IS_LIMITED in a new session of the source."""
    with TemporaryFile() as before, TemporaryFile() as after, authority_file(source.authority) as authority:
        args = [
            *_mysqldump(bindir, is_limited=is_limited),
            *_DUMP,
            f"--ssl-mode={_MODES[source.sslmode]}",
        ]
        args += [f"--ssl-ca={authority}"] if source.sslmode.startswith("verify") else []
        args += [f"--host={source.host}", f"--port={source.port}", f"--user={source.user}"]
        program = Program(args, {"MYSQL_PWD": source.password, **NO_LOGIN_FILE})
        for file, options in ((before, _BEFORE_ROWS), (after, _AFTER_ROWS)):
            part = program.with_args(*options, "--databases", "--", source.database)
            with started(part, stdout=file.fileno()) as dump:
                dump.check()
            file.seek(0)
        yield SchemaDump(before, after)


def load(script: IO[bytes], target: Server, *, disables_events: bool = False) -> None:
    host, port = host_and_port(target.address)
    args = [client_program(MYSQL, "mysql", target.bindir), *_CLIENT, *_LOAD]
    args += ["-h", host, "-P", str(port), "-u", target.login.user]
    lines = adapted(chunks_of(script), notice)
    with started(Program(args, NO_LOGIN_FILE), stdin=subprocess.PIPE) as client:
        assert client.process.stdin is not None
        with suppress(BrokenPipeError), client.process.stdin as pipe:
            pipe.writelines(with_disabled_events(lines) if disables_events else lines)
        client.check()
