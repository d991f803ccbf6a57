"""Applies the cluster's parameters to one run of PostgreSQL: writes its settings and pg_hba.conf, and reloads them."""

import asyncio
import hashlib
import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import psycopg

from db_instance.engines.aurora_defaults import AuroraDefaults
from db_instance.engines.engine import (
    AppliedParameters,
    DesiredParameters,
    EngineEnvironment,
    EngineError,
    NotYet,
)
from db_instance.engines.local_writes import write_in_thread
from db_instance.engines.postgres.clients.tokens import TokenServer
from db_instance.engines.postgres.clients.topology import as_next_writer, topology_settings
from db_instance.engines.postgres.configuration import admin, aurora, clone_login
from db_instance.engines.postgres.configuration.access import TOKEN_ROLE, HbaRules
from db_instance.engines.postgres.configuration.commit_delay import commit_delay_us
from db_instance.engines.postgres.configuration.extensions import files_for_admin, without_missing_libraries
from db_instance.engines.postgres.configuration.settings import (
    configuration,
    is_on,
    of_parameters,
    requires_passwords,
)
from db_instance.engines.postgres.monitoring.monitor import MUST_LEAVE, Monitor
from db_instance.engines.postgres.replication.feedback import feedback_defaults
from db_instance.engines.postgres.sandbox import PostgresSandbox
from db_instance.engines.postgres.sessions import Sessions, has_rows
from runtime.clock import Clock

_POLL_S: Final = 0.02
_STAMP: Final = "sixfold.stamp"
"""A custom setting whose value identifies the files that the server has loaded."""

_REPLAY_DELAY: Final = "recovery_min_apply_delay"

_ROLES: Final = f"""
SELECT ARRAY(SELECT rolname::text FROM pg_authid WHERE rolsuper AND rolcanlogin ORDER BY oid) AS superusers,
       ARRAY(SELECT rolname::text FROM pg_authid WHERE rolsuper AND rolpassword IS NOT NULL AND oid <> 10
               AND rolname <> session_user ORDER BY oid) AS checked_superusers,
       EXISTS (SELECT FROM pg_authid WHERE rolname = %s AND pg_has_role(oid, to_regrole('{TOKEN_ROLE}'), 'USAGE'))
         AS admin_uses_tokens,
       %s AND {aurora.NEEDS_REPLICATION_CHANGES} AS changes_replication,
       {MUST_LEAVE}
"""

_SOURCES: Final = """
SELECT lower(name), pending_restart, coalesce(sourcefile LIKE '%%/postgresql.auto.conf', false)
  FROM pg_show_all_settings() WHERE lower(name) = ANY(%s) ORDER BY 1
"""

_FILE_ERRORS: Final = """
SELECT concat(sourcefile, ': ', error, ' ', name) FROM pg_file_settings WHERE error ~ '^(syntax|unrecognized|could not)'
"""
"""Finds the errors that make the server reject all settings."""


class PostgresParameters:
    """Applies the cluster's parameters to one run of the server. `chosen` are the settings of --set."""

    def __init__(
        self,
        env: EngineEnvironment,
        sandbox: PostgresSandbox,
        sessions: Sessions,
        chosen: Mapping[str, str],
        clock: Clock,
    ) -> None:
        self.at_start: dict[str, str] = {}
        """The settings that the parameters asked for at the server's start."""
        self.aurora_defaults: Final = AuroraDefaults(env)
        self._tokens = TokenServer(env.owner.uid, env.key_file, env.access_client)
        self._env = env
        self._sandbox = sandbox
        self._sessions = sessions
        self._chosen = {name.lower(): value for name, value in chosen.items()}
        self._clock = clock
        self._monitor = Monitor(sessions, clock)
        self._lock = asyncio.Lock()
        self._desired = DesiredParameters()
        self._settings: dict[str, str] = {}
        """The defaults and the parameters, without the libraries that `_without_effect` reports as missing."""
        self._without_effect: tuple[str, ...] = ()
        self._commit_delay_us = self._loaded_delay_us = 0
        self._replay_delay_ms = 0
        self._reloading: asyncio.Task[None] | None = None
        self._access = HbaRules()
        self._login_refusal: str | None = None
        self._stamp = self._read_stamp = ""
        """The stamps of the files that were written last, and of those that the server is known to have loaded."""

    async def prepare(self, desired: DesiredParameters) -> None:
        self.at_start = of_parameters(desired.parameters)
        self._access = HbaRules((self._sessions.hint.user,))
        await self._take(desired)
        self._read_stamp = self._write()

    def trusted_extensions(self) -> dict[str, Path]:
        """Return copies of files that let the admin create extensions, by the path at which the server sees them."""
        if not (self._desired.parameters.admin or self.aurora_defaults.are_on):
            return {}
        files = files_for_admin(self._sandbox.binaries, aurora_defaults=self.aurora_defaults.are_on)
        return {str(file): self._sandbox.folder.write(file.name, content) for file, content in files}

    async def apply(self, desired: DesiredParameters) -> AppliedParameters:
        await self._take(desired)
        parameters = desired.parameters
        try:
            async with self._lock:
                await self._read_roles()
                await self._apply_login()
                await self._reload()
            if not (parameters.admin or parameters.tokens or parameters.settings or self.at_start):
                return AppliedParameters(parameters.version, login_refusal=self._login_refusal)
            async with await self._sessions.connect() as session:
                if desired.awaits_accounts and not await admin.has_accounts(session, parameters):
                    if not desired.makes_accounts:
                        raise NotYet("the writer's accounts have not arrived yet")
                    await admin.make_accounts(session, parameters)
                if desired.awaits_accounts and desired.makes_accounts:
                    await admin.let_admin_grant_tokens(session, parameters)
                return await self._outcome(session)
        except psycopg.Error as error:
            raise EngineError(error.diag.message_primary or str(error)) from error

    async def _apply_login(self) -> None:
        if login := self._desired.clone_login:
            is_writer = self._desired.makes_accounts
            self._login_refusal = await clone_login.apply_login(self._sessions, login, is_writer=is_writer)
            self._access = self._access._replace(admits_clone_user=not self._login_refusal)

    def name_as_writer(self) -> None:
        """Name this instance as the writer in the topology settings. The server loads them at its next SIGHUP."""
        self._desired = as_next_writer(self._desired)
        self._write()

    async def refresh_roles(self) -> None:
        """Update pg_hba.conf if the roles that it names have changed. SQL can change them at any time."""
        if self._watches_roles and not self._lock.locked():
            async with self._lock:
                with suppress(psycopg.Error, EngineError):  # the next call retries
                    await self._read_roles()
                    await self._reload()

    def group_commits(self, requests_per_s: float) -> None:
        """Change the default of `commit_delay` in the background, because the local disk may stall."""
        if self._reloading is None or self._reloading.done():
            self._commit_delay_us = commit_delay_us(requests_per_s, self._commit_delay_us)
            if self._commit_delay_us != self._loaded_delay_us:
                self._reloading = asyncio.create_task(self._load_commit_delay())

    async def _load_commit_delay(self) -> None:
        async with self._lock:
            with suppress(psycopg.Error, EngineError, OSError):  # the next call retries
                await self._reload()
                self._loaded_delay_us = self._commit_delay_us

    async def delay_replay(self, delay_s: float) -> None:
        """Return when a reader uses this delay. Raises EngineError."""
        delay_ms = self._replay_delay_ms = math.ceil(1000 * delay_s)
        has_delay = "SELECT 1 FROM pg_show_all_settings() WHERE name = %s AND setting = %s"
        try:
            async with self._lock:
                await self._reload()
            async with await self._sessions.connect() as session:
                if delay_ms and not await has_rows(session, has_delay, _REPLAY_DELAY, str(delay_ms)):
                    raise EngineError(f"ALTER SYSTEM or --set has set {_REPLAY_DELAY}; reset it first")
        except (psycopg.Error, OSError) as error:
            raise EngineError(str(error)) from error

    async def holds_commit(self) -> bool:
        waits = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'RecoveryApplyDelay'"
        try:
            async with await self._sessions.connect() as session:
                return await has_rows(session, waits)
        except (psycopg.Error, OSError) as error:
            raise EngineError(str(error)) from error

    @property
    def _watches_roles(self) -> bool:
        return self._access.tightens or self.aurora_defaults.are_on

    async def _read_roles(self) -> None:
        if not self._watches_roles:
            return self._monitor.close()
        row = await self._monitor.query(_ROLES, (self._access.admin, self.aurora_defaults.are_on))
        self._access = self._access._replace(
            superusers=tuple(row.superusers),
            checked_superusers=tuple(row.checked_superusers),
            admin_uses_tokens=row.admin_uses_tokens,
        )
        if row.changes_replication:
            with suppress(psycopg.errors.LockNotAvailable):  # a user's transaction is changing the role
                async with await self._sessions.connect() as session:
                    await session.execute(f"SET lock_timeout = '100ms'; {aurora.CHANGE_REPLICATION}")

    async def _take(self, desired: DesiredParameters) -> None:
        parameters = desired.parameters
        self._tokens.reached_at = desired.reached_at
        feedback = await feedback_defaults(self._env, is_secondary=not desired.awaits_accounts)
        bind_port = self._env.isolation.token_port = await self._tokens.port() if parameters.tokens else 0
        self._desired = desired
        self._access = self._access._replace(
            admin=parameters.admin.user if parameters.admin else "",
            bind_port=bind_port,
            has_ldap=self._sandbox.binaries.has_ldap,
            needs_tls=is_on(parameters, "rds.force_ssl"),
            only_superusers=desired.is_staging,
            clone_user=desired.clone_login.user if desired.clone_login else "",
            needs_passwords=requires_passwords(parameters, self._chosen),
        )
        binaries = self._sandbox.binaries
        defaults, _ = without_missing_libraries(
            binaries, aurora.DEFAULTS if self.aurora_defaults.are_on else {}
        )
        settings, notes = of_parameters(parameters), list[str]()
        if "dynamic_library_path" not in self._chosen:
            settings, notes = without_missing_libraries(binaries, settings)
        self._settings, self._without_effect = {**feedback, **defaults, **settings}, tuple(notes)

    def _files(self) -> tuple[str, Callable[[], None]]:
        """Return the stamp of the wanted files, and a function that writes them."""
        delay = {"commit_delay": str(self._commit_delay_us)} if self._commit_delay_us else {}
        if self._replay_delay_ms:
            delay[_REPLAY_DELAY] = str(self._replay_delay_ms)
        settings, access = {**delay, **self._settings, **topology_settings(self._desired)}, self._access
        stamp = hashlib.sha256(repr((settings, access)).encode()).hexdigest()[:16]
        folder = self._sandbox.folder
        return stamp, lambda: folder.write_parameters(configuration({**settings, _STAMP: stamp}), access)

    def _write(self) -> str:
        """Write the files of a server that starts or stops, and return their stamp."""
        stamp, write = self._files()
        write()
        self._stamp = stamp
        return stamp

    async def _write_in_thread(self) -> str:
        """Write the files if they have changed, and return their stamp."""
        stamp, write = self._files()
        if stamp != self._stamp:
            self._stamp = ""  # unknown if this is cancelled
            await write_in_thread(write)
            self._stamp = stamp
        return stamp

    async def _reload(self) -> None:
        """Reload the configuration, and return once new sessions use it."""
        while (stamp := await self._write_in_thread()) != self._read_stamp:
            async with await self._sessions.connect() as session:
                if await has_rows(session, "SELECT 1 WHERE current_setting(%s, true) = %s", _STAMP, stamp):
                    self._read_stamp = stamp
                    continue
                await session.execute("SELECT pg_reload_conf()")
                errors = await session.execute(_FILE_ERRORS)
                if error := await errors.fetchone():
                    raise EngineError(f"PostgreSQL cannot read its settings: {error[0]}")
            await self._clock.sleep(_POLL_S)

    async def _outcome(self, session: psycopg.AsyncConnection) -> AppliedParameters:
        parameters = self._desired.parameters
        wanted = {*of_parameters(parameters), *(["ssl"] if parameters.tokens else [])}
        rows = await (await session.execute(_SOURCES, [[*wanted, *self.at_start]])).fetchall()
        overridden = {name: "ALTER SYSTEM" for name, _, altered in rows if altered}
        overridden |= dict.fromkeys(self._chosen, "--set")
        if await has_rows(session, "SELECT 1 WHERE current_setting('ssl')::bool"):
            overridden.pop("ssl", None)
        problems = [f"{by} overrides {name}" for name, by in overridden.items() if name in wanted]
        if parameters.tokens and not self._sandbox.binaries.has_ldap:
            problems.append(
                "this PostgreSQL was built without LDAP, so it refuses IAM tokens: upgrade to 17 or later"
            )
        waiting = tuple(name for name, pending, _ in rows if pending and name not in overridden)
        return AppliedParameters(
            parameters.version, waiting, "; ".join(problems), self._without_effect, self._login_refusal
        )

    def close(self) -> None:
        if self._reloading:
            self._reloading.cancel()
        self._monitor.close()
        self._tokens.close()
