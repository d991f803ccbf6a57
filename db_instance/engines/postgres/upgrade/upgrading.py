"""Upgrades PostgreSQL's data to a later major version with `pg_upgrade`, which moves no table data.

This runs only on a temporary fork (db_instance/roles/upgrader.py), so an interrupted upgrade is never resumed.
"""

import asyncio
import re
import shlex
import signal
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Final

import psycopg

from cluster.engine import Login
from cluster.settings.postgres_sessions import RESULTS, as_options, startup_settings
from db_instance.engines.data_directory import output_of
from db_instance.engines.engine import EngineEnvironment, EngineError, EngineKilled
from db_instance.engines.paths import DATA, LOCAL, VOLUME
from db_instance.engines.postgres.binaries import Binaries
from db_instance.engines.postgres.clients.topology import EDITION, INSTALL, INSTALLED
from db_instance.engines.postgres.configuration import aurora
from db_instance.engines.postgres.configuration.extensions import without_missing_libraries
from db_instance.engines.postgres.configuration.settings import configuration, effective
from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.sandbox import PostgresSandbox
from db_instance.engines.postgres.sessions import Sessions
from db_instance.engines.postgres.startup.single_user import run_single_user
from db_instance.engines.postgres.upgrade.collation import CASE_FOLDING_MAJOR, mark_case_folding_indexes
from db_instance.engines.postgres.upgrade.result import failures, refuse_new_failures
from db_instance.engines.postgres.upgrade.statistics import MISSING_STATISTICS
from runtime.clock import Clock
from runtime.system.cgroups import usable_cpus

_UNFINISHED: Final = "upgrade"
"""A marker file that exists while `pg_upgrade` changes the volume."""

_NEW: Final = f"{VOLUME}/new"
_OUTPUT: Final = "pg_upgrade.out"
_ERRORS: Final = "from TOC entry|^ERROR: |error: |FATAL: "
_JOBS_MAX: Final = 8
_LOCKS_MIN: Final = 1024
_REASON_MAX: Final = 800
_STATUS_S: Final = 0.01
_CONFIGURED: Final = f"-c config_file={LOCAL}/upgrade.conf"

_WRITE_SUPERUSER: Final = (
    f"COPY (SELECT encode(namesend(rolname), 'hex') FROM pg_authid WHERE oid = 10) TO '{LOCAL}/superuser'"
)

_OF_BOTH_SERVERS: Final = {
    "hba_file": f"{LOCAL}/upgrade_hba.conf",
    "full_page_writes": "off",
    "fsync": "off",
    "wal_init_zero": "off",
    "max_wal_size": "1GB",
    "jit": "off",
}
"""The settings of the servers that `pg_upgrade` starts. Only the finished upgrade has to be durable."""


async def refuse_if_unfinished(data: DataDirectory) -> None:
    """Raise EngineError on a state from the middle of an upgrade. Only a later copy's history contains one."""
    if await data.read_marker(_UNFINISHED):
        raise EngineError(
            "this point in time lies within an upgrade of the cluster that this one was copied from:"
            " choose an earlier or a later time, or use that cluster"
        )


class PgUpgrade:
    """One upgrade of the database on a volume. `sandbox` is that of the new binaries."""

    def __init__(
        self,
        env: EngineEnvironment,
        data: DataDirectory,
        sandbox: PostgresSandbox,
        clock: Clock,
        *,
        aurora_defaults: bool,
    ) -> None:
        self._aurora_defaults = aurora_defaults
        self._env = env
        self._data = data
        self._sandbox = sandbox
        self._clock = clock

    async def run(self, old: Binaries, chosen: Mapping[str, str], parameters: Mapping[str, str]) -> None:
        """Replace the data directory with an upgraded one. `chosen` are the settings of --set. Raises EngineError."""
        env, major = self._env, self._sandbox.binaries.major
        old_sandbox = PostgresSandbox(old, env.volume, env.local, env.owner, env.lease, env.device)
        superuser = await self._recover(old_sandbox, chosen)
        control = await self._data.control_data(old)
        parameters, _ = without_missing_libraries(self._sandbox.binaries, parameters)
        libraries = preloaded_libraries(parameters, await self._data.altered(), chosen)
        await self._data.write_marker(_UNFINISHED, str(major))
        await self._create_new(superuser, control)
        # `pg_dump` locks all tables of a database in one transaction.
        locks = max(_LOCKS_MIN, 5 * int(control["max_locks_per_xact setting"]))
        settings = {"max_locks_per_transaction": str(locks), "shared_preload_libraries": libraries}
        await self._configure({**_OF_BOTH_SERVERS, **settings})
        async with self._server(old_sandbox, "data", superuser) as sessions:
            failed_before = await failures(sessions)
        await self._run_pg_upgrade(old, superuser)
        async with self._server(self._sandbox, "new", superuser) as sessions:
            refuse_new_failures(failed_before, await failures(sessions), major)
            if old.major < CASE_FOLDING_MAJOR <= major:
                await mark_case_folding_indexes(sessions)
        # Without an edition, the next writer installs everything again, including the privileges of Aurora's roles.
        edition = "" if self._aurora_defaults else EDITION
        await self._sandbox.run(
            f"cd {VOLUME} && mv kept.auto.conf new/postgresql.auto.conf && mv data old && mv new data"
            f" && cp old/postgresql.conf data && rm -rf old && echo {edition} >data/{INSTALLED}"
            f" && echo all >{MISSING_STATISTICS} && postgres -C port -D {DATA} >/dev/null && rm {_UNFINISHED}"
        )

    async def _recover(self, sandbox: PostgresSandbox, chosen: Mapping[str, str]) -> str:
        """Recover if the last shutdown was not clean. Return the present name of the first superuser."""
        await run_single_user(sandbox, self._data, chosen, _WRITE_SUPERUSER)
        return bytes.fromhex((sandbox.folder.path / "superuser").read_text()).decode()

    async def _create_new(self, superuser: str, control: Mapping[str, str]) -> None:
        """Create the new version's empty database as in creating.py. `pg_upgrade` copies the locale."""
        made, folder = f"{LOCAL}/new", self._sandbox.folder
        initdb = ["initdb", f"--pgdata={made}", f"--username={superuser}", "--encoding=UTF8", "--locale=C"]
        initdb += ["--auth=trust", "--no-sync", "--no-instructions"]
        initdb.append(f"--wal-segsize={int(control['Bytes per WAL segment']) >> 20}")
        if control["Data page checksum version"] != "0":
            initdb.append("--data-checksums")
        elif self._sandbox.binaries.major >= 18:
            initdb.append("--no-data-checksums")
        # Users' views may refer to our functions, so these must exist before the schema is restored. Their rows
        # must be frozen: `pg_upgrade` replaces the commit log, and relies on `template0` not needing it.
        install = f"{INSTALL}\n{aurora.VERSION_FUNCTION}" if self._aurora_defaults else INSTALL
        folder.write("template.sql", f"{install}\nVACUUM FREEZE\nSELECT pg_switch_wal()\n".encode())
        single = f"postgres --single -F -D {made} -c wal_recycle=off -c exit_on_error=on"
        await self._sandbox.run(
            f"rm -rf {made} && {shlex.join(initdb)} && {single} template0 <{LOCAL}/template.sql >/dev/null"
        )
        await self._env.copy_in(folder.path / "new", "new")
        await output_of("rm", "-rf", folder.path / "new")

    async def _configure(self, settings: Mapping[str, str]) -> None:
        """Leave out the settings of ALTER SYSTEM, which may need files or standbys that the upgrade lacks."""
        self._sandbox.folder.write("upgrade_hba.conf", b"local all all trust\n")
        self._sandbox.folder.write("upgrade.conf", configuration(settings).encode())
        altered = f"{DATA}/postgresql.auto.conf"
        await self._sandbox.run(f"touch {altered} && mv {altered} {VOLUME}/kept.auto.conf")

    @asynccontextmanager
    async def _server(self, sandbox: PostgresSandbox, name: str, superuser: str) -> AsyncIterator[Sessions]:
        """Run a server on this directory of the volume as `pg_upgrade` does: without clients or background workers."""
        env = self._env
        data = DataDirectory(env.volume / name, env.read)
        server = f"postgres -b -D {VOLUME}/{name} {_CONFIGURED} -h '' -k {LOCAL}/run -p {env.port}"
        process = await sandbox.launch(f"exec {server}", {})
        try:
            while await data.status() != "ready":
                if process.ended.done():
                    raise sandbox.start_error(sandbox.describe_exit(process.ended.result()))
                await self._clock.sleep(_STATUS_S)
            sessions = Sessions(sandbox.folder, data, env.port, sandbox.binaries.major)
            sessions.hint = Login(superuser, "template1")
            try:
                yield sessions
            except psycopg.Error as error:
                await asyncio.wait([process.ended], timeout=1)
                is_killed = process.ended.done() and abs(process.ended.result()) % 128 == signal.SIGKILL
                raise (EngineKilled if is_killed else EngineError)(
                    f"cannot check the upgrade: {error}"
                ) from error
            process.signal(signal.SIGINT)
            if status := await asyncio.shield(process.ended):
                raise sandbox.start_error(sandbox.describe_exit(status))
        finally:
            process.kill()

    async def _run_pg_upgrade(self, old: Binaries, superuser: str) -> None:
        folder, major = self._sandbox.folder, self._sandbox.binaries.major
        command = ["pg_upgrade", "-b", str(old.folder), "-d", DATA, "-D", _NEW, "-U", superuser]
        command += ["-s", f"{LOCAL}/run", "-o", _CONFIGURED, "-O", _CONFIGURED, "--no-sync"]
        command += ["--swap" if major >= 18 else "--link", f"--jobs={min(usable_cpus(), _JOBS_MAX)}"]
        # With SQL_ASCII, the text of each database stays in its own encoding.
        of_sessions = as_options({**startup_settings(old.major), **RESULTS, "client_encoding": "SQL_ASCII"})
        logs = f"{_NEW}/pg_upgrade_output.d/*"
        script = (
            f"cd {LOCAL}"
            f" && PGOPTIONS={shlex.quote(of_sessions)} {shlex.join(command)} >{_OUTPUT} 2>&1"
            f" || {{ head -qn 20 {logs}/*.txt; grep -hE '{_ERRORS}' {logs}/log/*.log"
            f" | grep -v terminating | head -n 3; exit 1; }} >>{_OUTPUT} 2>/dev/null"
        )
        try:
            await self._sandbox.run(script, {str(old.folder.parent): old.folder.parent})
        except EngineKilled:
            raise
        except EngineError as error:
            output = (folder.path / _OUTPUT).read_text(errors="replace")
            raise EngineError(f"pg_upgrade: {failure_in(output) or error}") from error
        finally:
            (folder.path / _OUTPUT).unlink(missing_ok=True)


def preloaded_libraries(parameters: Mapping[str, str], altered: str, chosen: Mapping[str, str]) -> str:
    """Return the effective `shared_preload_libraries`. Some extensions cannot be loaded otherwise."""
    return effective("shared_preload_libraries", parameters, altered, chosen)


def failure_in(output: str) -> str:
    """Return the reason in the output of a failed `pg_upgrade`, followed by the lists and errors in its files."""
    lines = [line.strip() for line in output.splitlines()]
    passed = [at for at, line in enumerate(lines) if re.search(r"(?:^|\s\s)ok$|^-{10,}$", line)]
    noise = re.compile(
        r"^$|pg_upgrade_output\.d|^\*failure\*$|^Failure, exiting|^Consult the last|^the probable cause"
    )
    kept = [line for line in lines[passed[-1] + 1 if passed else 0 :] if not noise.search(line)]
    text = " ".join(re.sub(r"\s\s+fatal$", ":", line) for line in kept)
    return " ".join(text.replace(" in the file:", ":").split())[:_REASON_MAX]
