"""Unmodified MySQL as the engine of an instance, with its data directory on a mounted volume."""

import asyncio
from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import PurePath
from typing import Final

from cluster.engine import EngineUpgrade, Login, LoginRules, UpgradeCheck
from cluster.load import ACTIVE_S
from cluster.settings.mysql_settings import normal
from db_instance.engines.aurora_defaults import AuroraDefaults
from db_instance.engines.engine import (
    Activity,
    AppliedParameters,
    DesiredParameters,
    DisabledLink,
    EngineEnvironment,
    EngineError,
    EngineKilled,
    NotYet,
    UntilSoleWriter,
    Upstream,
)
from db_instance.engines.identity import AUTHORITY
from db_instance.engines.listening import proxy_host
from db_instance.engines.mysql.applying import MysqlParameters
from db_instance.engines.mysql.binaries import MysqlBinaries
from db_instance.engines.mysql.built_indexes import BuiltIndexes
from db_instance.engines.mysql.checkpoints import CheckpointThreshold
from db_instance.engines.mysql.configuration import aurora
from db_instance.engines.mysql.configuration.accounts import (
    password_change,
    password_statements,
    privileges_of,
    proxy_statements,
)
from db_instance.engines.mysql.configuration.settings import (
    CLOSE_BINARY_LOG,
    DISABLE_REDO_LOG,
    OF_COPY,
    READER,
    SECONDARY,
    with_defaults,
)
from db_instance.engines.mysql.files.data import MysqlData
from db_instance.engines.mysql.gateways import MysqlGatewaySupport
from db_instance.engines.mysql.load import MysqlLoad
from db_instance.engines.mysql.passwords import set_replica_password
from db_instance.engines.mysql.process import Mysqld, of_machine, of_reader
from db_instance.engines.mysql.replication.binlog_budget import AUTO_PURGE, EXPIRY, BinlogBudget
from db_instance.engines.mysql.replication.binlog_keeper import BinlogKeeper
from db_instance.engines.mysql.replication.conflicts import ApplierWatch, ReaderApplierWatch
from db_instance.engines.mysql.replication.generated_column_watch import GeneratedColumnWatch
from db_instance.engines.mysql.replication.group_requirements import incompatible_tables
from db_instance.engines.mysql.replication.import_applier import DROP_APPLIER
from db_instance.engines.mysql.replication.importing import MysqlFollower
from db_instance.engines.mysql.replication.replay_check import forget_comparisons
from db_instance.engines.mysql.replication.replica import FORGET_SOURCE, Replication
from db_instance.engines.mysql.replication.shipping import (
    SEMISYNC_REPLICA,
    BinlogShipping,
    executed_by,
    session_with,
)
from db_instance.engines.mysql.replication.source_tables import allow_listing
from db_instance.engines.mysql.replication.statement_gate import (
    RESTRICT_APPLIER,
    StatementGate,
    check_restriction,
)
from db_instance.engines.mysql.sandbox import MysqlSandbox
from db_instance.engines.mysql.sessions import IS_CLIENT, SqlError, SqlSession, root_session
from db_instance.engines.mysql.startup import copies
from db_instance.engines.mysql.startup.creating import create_database
from db_instance.engines.mysql.startup.full_text import recover_full_text_indexes
from db_instance.engines.mysql.startup.replay_prefetch import prefetch_for_replay
from db_instance.engines.mysql.startup.table_name_case import SETTING, TableNameCase
from db_instance.engines.mysql.upgrade import upgrading
from db_instance.engines.mysql.upgrade.obstacles import check_upgraded, upgrade_obstacles
from db_instance.engines.paths import LOCAL, PRIMARY_AUTHORITY
from db_instance.engines.recovery_time import RecoveryTimeTarget
from db_instance.engines.tokens import TokenCheck
from runtime.clock import Clock
from runtime.loops import ErrorLog
from volume.errors import VolumeError
from volume.limits import READER_DELAY_S_MAX, READER_STALL_S

_IDENTITY: Final = "identity"
"""A marker file with the numbers of the cluster and of its history for which the server's UUID was chosen."""

_POLL_S: Final = 0.02
_STOP_S: Final = 30.0
_CHECKPOINT_INTERVAL_S: Final = 2.0
"""The least time between additional checkpoints."""

_CLIENTS: Final = f"FROM performance_schema.processlist WHERE {IS_CLIENT}"

_ALL_OTHERS: Final = """FROM performance_schema.processlist
  WHERE id <> connection_id() AND user NOT IN ('system user', 'event_scheduler')"""

_ACTIVITY: Final = f"""
SELECT (SELECT count(*) {_CLIENTS}) AS connections, @@innodb_redo_log_capacity AS redo_max,
       @@global.gtid_executed AS executed,
       (SELECT group_concat(variable_value ORDER BY variable_name) FROM performance_schema.global_status
         WHERE variable_name IN ('Innodb_redo_log_current_lsn', 'Innodb_redo_log_logical_size')) AS redo,
       EXISTS (SELECT 1 {_CLIENTS} AND (command IN ('Query', 'Execute') OR time < {ACTIVE_S})) AS is_active,
       (SELECT count(*) FROM performance_schema.threads WHERE name = 'thread/sql/event_worker') AS events,
       (SELECT count_star FROM performance_schema.events_transactions_summary_global_by_event_name) AS transactions,
       (SELECT sum_number_of_bytes_write FROM performance_schema.file_summary_by_event_name
         WHERE event_name = 'wait/io/file/sql/relaylog') AS received,
       (SELECT sum(total_connections) FROM performance_schema.accounts WHERE {IS_CLIENT}) AS sessions,
       (SELECT user FROM mysql.user WHERE create_user_priv = 'Y' AND host <> 'localhost' AND account_locked = 'N'
         ORDER BY user <> '{Login().user}', authentication_string <> '', user LIMIT 1) AS user,
       (SELECT schema_name FROM information_schema.schemata ORDER BY schema_name <> '{Login().database}',
         schema_name IN ('information_schema', 'mysql', 'performance_schema', 'sys'), schema_name LIMIT 1) AS db
"""


class Mysql:
    """One run of a MySQL server. `engine.Engine` describes the methods."""

    def __init__(
        self, env: EngineEnvironment, binaries: MysqlBinaries, settings: Mapping[str, str], clock: Clock
    ) -> None:
        self._env = env
        self._is_isolated = env.isolation.is_on
        self._chosen = self._permitted({normal(name): value for name, value in settings.items()})
        self._of_copy: Mapping[str, str] = {}
        self._clock = clock
        self._data = MysqlData(env.volume / "data", env.read)
        self._name_case = TableNameCase(self._data)
        self._aurora_defaults = AuroraDefaults(env)
        self._sandbox = MysqlSandbox(binaries, env)
        self._server = Mysqld(env, self._sandbox, clock)
        self.ended = self._server.ended
        self.load_source: Final = MysqlLoad(self._server.session)
        self.shipping: Final = BinlogShipping(
            self._data,
            self._server,
            lambda: root_session(self._sandbox.folder),
            self._executed_at_rest,
            clock,
        )
        self._parameters = MysqlParameters(
            self._server, self._sandbox.folder, self._chosen, binaries.version.series
        )
        self.gateway_support: Final = MysqlGatewaySupport(
            root_session(self._sandbox.folder), self._data, TokenCheck(env.key_file, env.access_client)
        )
        self.follower: Final = MysqlFollower(self._sandbox.folder, binaries.version.series, clock)
        self._offline: Mapping[str, str] = {}
        self._log_end = 0
        self._is_staging = self._purges_logs = False
        self._replication: Replication | None = None
        self._applier: ApplierWatch | None = None
        self._gate = StatementGate(root_session(self._sandbox.folder), self._to_source)
        self._generated = GeneratedColumnWatch(root_session(self._sandbox.folder), clock)
        self._built_indexes = BuiltIndexes(
            root_session(self._sandbox.folder), env.indexes, binaries.version.series
        )
        self._binlog_budget = BinlogBudget(
            root_session(self._sandbox.folder),
            clock,
            lambda: bool({EXPIRY, AUTO_PURGE} & self._of_user.keys()),
        )
        self._is_reader = self._has_new_history = self._refuses_replicas = False
        self._disabled: tuple[DisabledLink, ...] = ()
        self._checkpoints = root_session(self._sandbox.folder)
        self._checkpoint_threshold = CheckpointThreshold()
        self._recovery_time = RecoveryTimeTarget(clock, self._checkpoint, SqlError)
        self.ended.add_done_callback(self._on_ended)

    def _on_ended(self, _: object) -> None:
        self.gateway_support.close()
        self._recovery_time.close()
        self._checkpoints.close()

    def _permitted(self, settings: Mapping[str, str]) -> dict[str, str]:
        return copies.without_event_scheduler(settings) if self._is_isolated else dict(settings)

    def _with_permitted(self, desired: DesiredParameters) -> DesiredParameters:
        settings = tuple(self._permitted(dict(desired.parameters.settings)).items())
        return desired._replace(parameters=replace(desired.parameters, settings=settings))

    @property
    def _of_user(self) -> dict[str, str]:
        return {**self._parameters.in_effect, **self._chosen}

    @property
    def _defaults(self) -> dict[str, str]:
        """The defaults that depend on how the database came to be, and on the server's role."""
        series = self._sandbox.binaries.version.series
        return {
            **(aurora.default_settings(series, self._of_user) if self._aurora_defaults.are_on else {}),
            **(of_reader() if self._is_reader else {}),
            **(OF_COPY if self._is_isolated else self._of_copy),
        }

    @property
    def _settings(self) -> dict[str, str]:
        overrides = copies.without_federated(self._of_user) if self._of_copy else {}
        return {
            **self._defaults,
            **self._of_user,
            **overrides,
            **self._name_case.settings,
            **self._offline,
        }

    @property
    def _authority(self) -> str:
        """The file with the CA that has signed the certificates of the cluster's other engines; empty if none has."""
        identity = None if "ssl_cert" in self._settings else self._env.identity
        return AUTHORITY if identity and identity.peers_have_one else ""

    def _to_source(self) -> SqlSession:
        assert self._replication is not None
        file = self._sandbox.folder.path / PurePath(self._replication.authority).name
        authority = file.read_text() if self._replication.authority else ""
        return session_with(self._replication.address, self._replication.password, authority)

    def _password_statements(self, env: EngineEnvironment) -> list[str]:
        series, are_on = self._sandbox.binaries.version.series, self._aurora_defaults.are_on
        privileges = privileges_of(series, aurora_defaults=are_on)
        return password_statements(env.password, privileges) if env.keeps_password else []

    async def prepare(self, desired: DesiredParameters) -> None:
        await self._name_case.load()
        is_empty = not await self._data.replica_password()
        await self._aurora_defaults.load(is_empty=is_empty, requested=desired.aurora_defaults)
        self._offline = {"offline_mode": "ON"} if desired.is_staging or desired.clone_login else {}
        self._log_end, self._is_staging = desired.log_end, desired.is_staging
        self._parameters.prepare(self._with_permitted(desired))
        self.gateway_support.take(desired)

    async def apply(self, desired: DesiredParameters) -> AppliedParameters:
        self.gateway_support.take(desired)
        applied = await self._parameters.apply(
            self._with_permitted(desired),
            with_defaults({**of_machine(self._env), **self._defaults}),
            aurora_defaults=self._aurora_defaults.are_on,
        )
        return self._name_case.reported(
            applied, {**dict(desired.parameters.settings), **self._chosen}.get(SETTING)
        )

    async def pending_upgrade(
        self, owner: int, histories_used: int, *, follows: bool
    ) -> EngineUpgrade | None:
        is_copy = not follows and await self._is_new_copy(owner, histories_used)
        return await upgrading.pending_upgrade(self._data, self._sandbox.binaries, is_copy=is_copy)

    async def note_upgrade(self, upgrade: EngineUpgrade) -> None:
        await upgrading.note_upgrade(self._data, upgrade)

    async def check_upgrade(self, new: MysqlBinaries, *, is_major: bool) -> UpgradeCheck:
        if not is_major:
            return UpgradeCheck(())
        keeps_native = self._aurora_defaults.are_on and new.version.major < 9
        folder, old = self._sandbox.folder, self._sandbox.binaries.version
        found = await upgrade_obstacles(folder, old, new.version, keeps_native_passwords=keeps_native)
        return UpgradeCheck(tuple(found))

    async def upgrade_from(self, old: MysqlBinaries, desired: DesiredParameters) -> None:
        await self.prepare(desired)
        await self._executed_at_rest(checks_tables=True)  # any start of a newer server upgrades the data

    async def incompatible_tables(self) -> list[str]:
        return await incompatible_tables(self._sandbox.folder)

    async def login_rules(self, user: str) -> LoginRules:
        return await self.gateway_support.login_rules(user, has_own_certificate="ssl_cert" in self._settings)

    async def initialise(self) -> None:
        if not await self._data.replica_password():
            await self._aurora_defaults.record()
            await create_database(
                self._env, self._sandbox, self._settings, aurora_defaults=self._aurora_defaults.are_on
            )

    async def take_over(self, owner: int, histories_used: int, alone: UntilSoleWriter) -> None:
        """Give a clone, or a cluster after a backtrack, a new UUID, because no GTID may identify two transactions."""
        if owner:
            self._of_copy = OF_COPY
        self._has_new_history = histories_used > 0
        if await self._is_new_copy(owner, histories_used):
            await alone()
            if owner and self._log_end:
                await self._data.cut_binary_log(self._log_end)
            await self._data.take_new_uuid()
            if self._has_new_history:
                await copies.abandon_replicas(self._data)
                await self._data.skip_binary_log_numbers()
            await self._data.write_marker(_IDENTITY, f"{owner} {histories_used}")

    async def _is_new_copy(self, owner: int, histories_used: int) -> bool:
        return f"{owner} {histories_used}" != (await self._data.read_marker(_IDENTITY) or "0 0")

    async def start(self, alone: UntilSoleWriter) -> None:
        await self.shipping.forget_final_position()
        await forget_comparisons(self._data)
        self._server.run_in_background(self._prefetch())
        await self._server.start(self._settings, self.shipping.primary_settings)
        await alone()
        if self._aurora_defaults.are_on and not await copies.purged_gtid(self._data):
            await copies.abandon_replicas(self._data)  # there are none yet; BinlogKeeper needs the GTID
        # While commits wait for a secondary region, these statements would keep the server from admitting that
        # region.
        commits_wait = self.shipping.primary_settings["rpl_semi_sync_source_enabled"] == "ON"
        passwords = [] if commits_wait else self._password_statements(self._env)
        refusal = await copies.refusing_old_replicas(self._data)
        self._refuses_replicas = self._has_new_history and bool(refusal)
        purge = await copies.purging_staged_logs(self._data, is_staging=self._is_staging)
        self._purges_logs = bool(purge)
        await self._server.open(
            [FORGET_SOURCE, *purge, *refusal, *passwords, *proxy_statements(proxy_host())]
        )
        self._server.run_in_background(self._built_indexes.run())

    async def _prefetch(self) -> None:
        """Fetch what the start will read. The server does not wait for this, and reads on demand what is missing."""
        if prefetch := self._env.prefetch:
            with ErrorLog("recovery.not_prefetched", EngineError, VolumeError):
                await prefetch_for_replay(self._env.volume, self._env.read, prefetch)

    async def start_reader(self, writer: Upstream, name: str) -> None:
        self._is_reader = True
        await upgrading.data_version(self._data, self._sandbox.binaries)
        if not (await self._data.read_marker(_IDENTITY) or "0 0").startswith("0 "):
            self._of_copy = OF_COPY
        await self._start_replica(writer, READER)

    async def start_secondary(self, primary: Upstream, region: str) -> None:
        await self.shipping.forget_final_position()
        await self.shipping.recall_last_commit()
        replication = await self._start_replica(primary, {**SECONDARY, **SEMISYNC_REPLICA})
        self.shipping.follow(replication, self._recover_indexes)

    async def _recover_indexes(self) -> None:
        await recover_full_text_indexes(root_session(self._sandbox.folder), self._env.progress)

    async def _start_replica(self, source: Upstream, role: Mapping[str, str]) -> Replication:
        password = await self._data.replica_password()
        if not password:
            raise NotYet("the volume has no MySQL database")
        if self._is_reader:
            password = self._env.replica_password or password
        await self._data.take_new_uuid()  # a source refuses a replica with its own UUID
        authority = self._authority if self._is_reader else ""
        if source.authority:
            self._sandbox.folder.write(PRIMARY_AUTHORITY, source.authority.encode())
            authority = f"{LOCAL}/{PRIMARY_AUTHORITY}"
        self._replication = Replication(
            self._server.session, self._clock, source.address, password, authority, source.is_distant
        )
        watch = ReaderApplierWatch if self._is_reader else ApplierWatch
        self._applier = watch(self._server.session, self._clock)
        statements = self._replication.first_statements
        if self._is_reader:
            await self._data.exhaust_binary_log_numbers()
            configure, start = (
                statements[:-1],
                self._replication.start_receiver,
            )  # the gate starts the applier
            statements = [DISABLE_REDO_LOG, *configure, *RESTRICT_APPLIER, start, CLOSE_BINARY_LOG]
        else:
            statements = statements[:-1]  # `shipping` decides whether replication starts
        self._server.run_in_background(self._prefetch())
        await self._server.start(self._settings, role)
        await self._server.open(statements)
        return self._replication

    async def _executed_at_rest(self, *, checks_tables: bool = False) -> str:
        """Return the volume's executed GTIDs. Only a server can recover them, so this starts one without a port."""
        server = Mysqld(self._env, self._sandbox, self._clock)
        try:
            await server.start(self._settings, SECONDARY, listens=False)
            await server.open([])
            await self._name_case.learn_from_start(server)
            executed = await executed_by(server)
            if checks_tables:
                await check_upgraded(server.session)
            await server.stop(_STOP_S)
        except SqlError as error:
            raise EngineKilled(f"MySQL exited right after it started: {error}") from error
        finally:
            server.kill()
        if (await server.ended).status != 0:
            raise EngineKilled("MySQL did not shut down cleanly")  # the next start remounts the files
        return executed

    async def follow(self, writer: Upstream, name: str) -> None:
        assert self._replication is not None
        with suppress(SqlError):  # the next call comes within a second
            await self._replication.follow(writer.address, writer.is_distant)

    async def delay_replay(self, delay_s: float) -> None:
        assert isinstance(self._applier, ReaderApplierWatch)
        with closing(root_session(self._sandbox.folder)) as session:
            await self._gate.set_delay(session, delay_s)
        self._applier.allow_delay(delay_s)

    async def holds_commit(self) -> bool:
        return self._gate.delay.holds_commit

    async def set_passwords(self, password: str, replica_password: str) -> None:
        if self._replication is None:
            with closing(root_session(self._sandbox.folder)) as session:
                before, rotated = self._env, replace(self._env, password=password, keeps_password=True)
                if not before.keeps_password:  # on loopback, the account may not exist yet
                    await session.query("; ".join(self._password_statements(rotated)))
                elif password != before.password:
                    await session.query(password_change(password))
                self._env = rotated
                await set_replica_password(session, self._data, replica_password)
        elif self._is_reader and replica_password != self._env.replica_password:
            await self._replication.set_password(replica_password)

    async def announce_promotion(self) -> None:
        """Do nothing: no driver asks MySQL for the writer."""

    async def ready(self) -> None:
        if self._is_reader:
            await self._server.until_answers()
            try:
                await check_restriction(self._server.session)
            except SqlError as error:
                raise NotYet(str(error)) from error
            self._server.run_in_background(self._gate.run())
        else:
            await self._name_case.learn_from_start(self._server)
            await upgrading.forget_upgrade(self._data)
            if self._purges_logs:
                await copies.note_logs_purged(self._data)
            if self._replication is None:
                await self._recover_indexes()
                self._server.run_in_background(allow_listing(root_session(self._sandbox.folder)))
            if self._of_copy:
                with suppress(SqlError):  # a secondary region is read-only
                    await self._server.session.query(DROP_APPLIER)
            self._disabled = await copies.disabled_in_copy(
                self._server.session,
                self._of_user,
                is_copy=bool(self._of_copy),
                refuses_replicas=self._refuses_replicas,
            )
            if self._aurora_defaults.are_on:
                await self._keep_binary_log()
            self._server.run_in_background(self._generated.run())
            self._server.run_in_background(
                self._binlog_budget.run(has_aurora_defaults=self._aurora_defaults.are_on)
            )
        while self._is_reader and self._replication is not None:
            try:
                state = await self._replication.state()
            except SqlError as error:
                raise NotYet(f"MySQL is not responding to its instance: {error}") from error
            if state.receiver_has_stopped or state.silent_s > READER_STALL_S:
                raise NotYet(f"it gets no binary log from the writer: {state.error}")
            if state.is_connected:
                return
            await self._clock.sleep(_POLL_S)

    async def _keep_binary_log(self) -> None:
        is_only_source = self._applier is None
        keeper = BinlogKeeper(
            root_session(self._sandbox.folder),
            self._clock,
            lambda: with_defaults({**self._of_user, **self._server.of_role}),
            await copies.purged_gtid(self._data) if is_only_source else "",
        )
        self._server.run_in_background(keeper.run())

    def limit_log(self, bytes_max: int) -> None:
        self._binlog_budget.bytes_max = bytes_max

    async def activity(self) -> Activity:
        # This comes first, because the next query may wait behind a blocked applier.
        delay_s = await self._applier.resolve_conflicts() if self._applier else 0.0
        (row,) = await self._server.session.query(_ACTIVITY)
        self._generated.executed = row["executed"]
        self._built_indexes.check_soon()
        lsn, redo_bytes = map(int, row["redo"].split(","))
        found = Activity(
            row["connections"],
            redo_bytes,
            login=Login(row["user"] or Login().user, row["db"]),
            transactions=row["transactions"] or 0,
            received_bytes=row["received"] or 0,
            sessions=int(row["sessions"] or 0),
            busy_with="an event" if row["events"] else "",
            is_active=bool(row["is_active"]),
            disabled=self._disabled,
            session_dependent_columns=self._generated.columns,
            conflict_disconnects=self._applier.disconnected if self._applier else 0,
        )
        if not self._is_reader:
            factor = self._checkpoint_threshold.factor(self._clock.monotonic(), lsn)
            self._recovery_time.start_if_due(
                found.redo_bytes, log_bytes_max=factor * row["redo_max"], interval_s=_CHECKPOINT_INTERVAL_S
            )
        if self._replication is None:
            return found
        state = await self._replication.state()
        found = found._replace(
            lag_s=max(state.lag_s, delay_s), silent_s=state.silent_s, silence_reason=state.error
        )
        if not isinstance(self._applier, ReaderApplierWatch):
            # A secondary region cannot restart on a newer snapshot. It keeps serving reads, and `progress` reports
            # the error.
            return found
        found = found._replace(
            lag_s=max(found.lag_s, self._applier.lag_s), forbids_skipping=self._applier.allowed_s > 0
        )
        if self._gate.hazard:
            return found._replace(needs_snapshot=f"the writer ran a statement that {self._gate.hazard.value}")
        if self._gate.error or state.receiver_has_stopped:
            reason = self._gate.error or state.error or "without an error"
            return found._replace(trouble=f"its replication has stopped: {reason}")
        if delay_s > READER_DELAY_S_MAX:
            return found._replace(trouble=f"it has not applied what it received {delay_s:.0f} s ago")
        return found._replace(blocked_by=self._applier.waits_for)

    async def checkpoint(self) -> None:
        with suppress(SqlError):  # the server has exited, or is version 8.0.30, which lacks the function
            await self._checkpoint()

    async def _checkpoint(self) -> None:
        await self._checkpoints.value("innodb_redo_log_sharp_checkpoint()")

    async def start_files(self) -> dict[str, bytes]:
        return {}

    async def stop(self, *, within_s: float) -> None:
        prepare = self._server.prepare_stop
        # The clients' locks would block the second step, and the server would wait 8 s for a replica.
        if self._server.is_open and await prepare("clients to disconnect", self._kill_sessions(_CLIENTS)):
            await prepare("replicas to receive the binary log", self.shipping.send_remaining_log())
            await prepare("replicas to disconnect", self._kill_sessions(_ALL_OTHERS))
        await self._server.stop(within_s)

    async def _kill_sessions(self, which: str) -> None:
        for row in await self._server.session.query(f"SELECT id AS id {which}"):
            with suppress(SqlError):  # the session has closed by itself
                await self._server.session.query("KILL %s", row["id"])

    async def disconnect_and_kill(self, *, within_s: float) -> None:
        """Kill the server; MySQL has no message for a session that it closes. A replica first applies what it has
        received."""
        if self._replication is not None and self._server.is_open:
            with suppress(SqlError, TimeoutError):
                async with asyncio.timeout(within_s):
                    await self._kill_sessions(_CLIENTS)  # their locks would block the next step
                    await self._replication.until_applied()
        self.kill()

    def kill(self) -> None:
        self._server.kill()
