"""Runs PostgreSQL in single-user mode: without a network, and regardless of which logins are allowed."""

import shlex
from collections.abc import Mapping

from db_instance.engines.engine import EngineError, EngineKilled
from db_instance.engines.paths import DATA
from db_instance.engines.postgres.configuration.settings import WRITER, own_session
from db_instance.engines.postgres.files.catalog_files import DATABASES
from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.sandbox import PostgresSandbox
from db_instance.engines.postgres.sessions import in_connection_order
from db_instance.engines.postgres.startup.recovery_files import RecoveryFiles
from db_instance.engines.postgres.startup.two_phase import delete_unfinished_state_files


async def run_single_user(
    sandbox: PostgresSandbox, data: DataDirectory, chosen: Mapping[str, str], line: str
) -> None:
    """Recover, run one line of SQL in any database, and shut down cleanly. Raises EngineError."""
    await data.prepare(standby=False)
    await delete_unfinished_state_files(data, sandbox.binaries)
    await (recovery_files := RecoveryFiles(sandbox, data)).before_start(
        await data.control_data(sandbox.binaries), as_primary=True
    )
    fixed = {**WRITER, **own_session(sandbox.binaries.major), "exit_on_error": "on"}
    del fixed["role"]  # it is no option of a server
    options = sandbox.folder.write_settings((), 1, chosen, fixed)
    single = ["postgres", "--single", "-D", DATA, *options.words, "--"]
    failure, tried = EngineError("the volume has no database"), set[str]()
    # An attempt with an outdated name still runs recovery. Afterwards the files have the current names.
    while untried := [name for name in in_connection_order(await data.names(DATABASES)) if name not in tried]:
        tried.add(untried[0])
        session = f"echo {shlex.quote(line)} | {shlex.join([*single, untried[0]])} >/dev/null"
        try:
            return await sandbox.run(session, variables=options.variables)
        except EngineKilled:
            raise
        except EngineError as error:
            recovery_files.on_failed_start(error)
            failure = error
    raise failure
