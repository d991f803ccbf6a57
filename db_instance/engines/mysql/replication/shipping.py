"""Replication of MySQL's binary log between regions.

Positions and divergence points are GTID sets. A region that becomes the primary takes a new UUID, so its divergence
point is all that it has from other UUIDs. Binary logs are retained by their age alone. Commits wait through
semi-synchronous replication, in which only other regions take part.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any, Final

from cluster.regions import Progress, receives_nothing
from db_instance.engines.engine import EngineError
from db_instance.engines.mysql.configuration.accounts import REPLICA
from db_instance.engines.mysql.files.data import MysqlData
from db_instance.engines.mysql.process import Mysqld
from db_instance.engines.mysql.replication import gtids
from db_instance.engines.mysql.replication.replay_check import ReplayCheck, allow_comparisons
from db_instance.engines.mysql.replication.replica import Replication
from db_instance.engines.mysql.replication.table_comparison import NewSession, TableComparison
from db_instance.engines.mysql.sessions import IN_UTC, SqlError, SqlSession
from runtime.clock import Clock, until_tick
from runtime.network.addresses import host_and_port
from runtime.sql.mysql import connect_async
from runtime.tls.engine_clients import engine_tls

_MARK: Final = "region"
_FINAL: Final = "final"
"""A marker file with the last server's GTIDs at its shutdown, if it has sent them all to the secondary regions."""

_ASK_S: Final = 0.5
_ANSWER_S: Final = 3.0
_RETRY_S: Final = 10.0
_SAMPLES_MAX: Final = 1000
_POLL_S: Final = 0.02

SEMISYNC_REPLICA: Final = {"plugin_load": "semisync_replica.so", "rpl_semi_sync_replica_enabled": "ON"}

_SENDING: Final = f"""(SELECT count(*) FROM performance_schema.processlist
  WHERE user = '{REPLICA}' AND command LIKE 'Binlog Dump%' AND state NOT LIKE 'Source has sent all%')"""


class BinlogShipping:
    """Implements `engine.LogShipping` with GTIDs. `executed_at_rest` returns the volume's GTIDs while no server runs."""

    def __init__(
        self,
        data: MysqlData,
        server: Mysqld,
        new_session: NewSession,
        executed_at_rest: Callable[[], Awaitable[str]],
        clock: Clock,
    ) -> None:
        self._data = data
        self._server = server
        self._new_session = new_session
        self._executed_at_rest = executed_at_rest
        self._clock = clock
        self._replication: Replication | None = None
        self._check: ReplayCheck | None = None
        self._diverges = False
        self._holds = False
        self._others: Mapping[str, str] = {}
        self._samples: deque[tuple[float, str]] = deque(maxlen=_SAMPLES_MAX)
        """Secondary region only: times on the primary's clock, each with the primary's GTIDs at that time."""
        self._complete_s = 0.0

    @property
    def primary_settings(self) -> dict[str, str]:
        """The settings of a server that accepts writes. Any such server may get a secondary region."""
        return {
            "plugin_load": "semisync_source.so",
            "rpl_semi_sync_source_enabled": "ON" if self._holds else "OFF",
            "rpl_semi_sync_source_timeout": str(2**32 - 1),
        }

    async def mark(self) -> str:
        return await self._data.read_marker(_MARK)

    async def set_mark(self, mark: str, *, diverges: bool, loses_commits: bool = False) -> None:
        self._diverges = diverges
        if await self.mark() != mark:
            if diverges:
                await self._data.take_new_uuid()
            await self._data.write_marker(_MARK, mark)

    async def can_follow(self, divergence_points: Sequence[str]) -> bool:
        executed = await self._executed_at_rest() if divergence_points else gtids.NONE
        return all(gtids.is_within(executed, divergence) for divergence in divergence_points)

    async def final_position(self) -> str:
        return await self._data.read_marker(_FINAL)

    async def forget_final_position(self) -> None:
        """Clear the stored final position. Call this before a server starts."""
        if await self.final_position():
            await self._data.write_marker(_FINAL, "")

    async def send_remaining_log(self) -> None:
        """On a primary that shuts down, refuse further writes, and send the rest of the log. Raises SqlError."""
        if self._others and self._replication is None:
            # This statement waits for running commits.
            await self._server.session.query("SET GLOBAL super_read_only = ON")
            await self._data.write_marker(_FINAL, await executed_by(self._server))
            while await self._server.session.value(_SENDING):
                await self._clock.sleep(_POLL_S)

    async def hold_commits(self, regions: Sequence[str]) -> None:
        if self._server.is_open:
            await self._server.session.query(
                "SET GLOBAL rpl_semi_sync_source_enabled = %s", int(bool(regions))
            )
        self._holds = bool(regions)

    async def keep_log(self, positions: Mapping[str, str]) -> None:
        if positions and not self._others and self._replication is None:
            self._server.run_in_background(allow_comparisons(self._new_session(), self._clock))
        self._others = dict(positions)

    async def is_delivered(self, position: str) -> bool:
        return any(gtids.is_within(position, each) for each in self._others.values() if each)

    async def progress(self, awaits: str) -> Progress:
        state = await self._replication.state() if self._replication else None
        executed = await executed_by(self._server)
        found = Progress(True, executed, reached=bool(awaits) and gtids.is_within(awaits, executed))
        if state is None:
            uuid = await self._server.session.value("@@server_uuid") if self._diverges else ""
            return found._replace(divergence=uuid and gtids.without(executed, uuid))
        self._note_complete(executed)
        self._complete_s = max(self._complete_s, state.applied_s)
        follows = state.is_connected and not state.has_stopped
        found = found._replace(
            problem="" if follows else receives_nothing(state.error, log_is_gone="purged" in state.error),
            complete_s=self._complete_s,
            lag_s=state.lag_s if follows else max(0.0, self._clock.now() - self._complete_s),
        )
        assert self._check is not None
        return _with_check(found, self._check, awaits)

    async def recall_last_commit(self) -> None:
        """Read the time of the last commit before a secondary region's server starts.

        The primary may be unreachable, and a time of 0 would forbid a promotion.
        """
        self._complete_s = max(1, await self._data.last_commit_s())

    def follow(self, replication: Replication, prepare: Callable[[], Awaitable[None]]) -> None:
        """After `prepare`, replicate from the primary region, and check the results, until the server exits."""
        to_primary = partial(session_with, replication.address, replication.password)
        comparison = TableComparison(self._new_session, to_primary, both_write=False)
        self._replication = replication
        self._check = ReplayCheck(self._data, self._server.session, comparison, self._clock)
        self._server.run_in_background(self._watch_primary(to_primary()))
        self._server.run_in_background(self._replicate(replication, self._check, prepare))

    async def _replicate(
        self, replication: Replication, check: ReplayCheck, prepare: Callable[[], Awaitable[None]]
    ) -> None:
        """Keep replication running, also after an error, whose cause may be transient. Stop it while a table differs,
        because later changes would go to the wrong rows."""
        while True:
            with suppress(EngineError):  # the server is still starting
                await check.load()
                await executed_by(self._server)
                break
            await self._clock.sleep(5 * _POLL_S)
        await prepare()
        self._server.run_in_background(check.run())
        is_stopped, retry_s = True, 0.0
        while True:
            with suppress(SqlError):
                if check.awaits_repair:
                    if not is_stopped:
                        # This may wait for a client's lock, which the server's own session must be free to resolve.
                        with closing(self._new_session()) as session:
                            await session.query("STOP REPLICA")
                        is_stopped = True
                elif is_stopped or self._clock.monotonic() > retry_s:
                    is_stopped, retry_s = False, self._clock.monotonic() + _RETRY_S
                    await replication.start_if_stopped()
            await self._clock.sleep(until_tick(_ASK_S))

    async def _watch_primary(self, primary: SqlSession) -> None:
        """Sample the primary's time and GTIDs, until cancelled. The log has times only in transactions, and the
        primary may be idle."""
        try:
            while True:
                with suppress(SqlError, TimeoutError):
                    async with asyncio.timeout(_ANSWER_S):
                        (row,) = await primary.query(
                            "SELECT unix_timestamp(now(6)) AS now_s, @@gtid_executed AS gtids"
                        )
                        self._samples.append((float(row["now_s"]), gtids.text_of(row["gtids"])))
                await self._clock.sleep(until_tick(_ASK_S))
        finally:
            primary.close()

    def _note_complete(self, executed: str) -> None:
        while self._samples and gtids.is_within(self._samples[0][1], executed):
            self._complete_s = max(self._complete_s, self._samples.popleft()[0])


def _with_check(progress: Progress, check: ReplayCheck, awaits: str) -> Progress:
    """A secondary region has reached a position only once the tables that it has built are known to be right."""
    reached = progress.reached and check.covers(awaits)
    if check.mismatch is not None:
        mismatch = (
            f"a schema change had another result than in the primary region: {check.mismatch.description}"
        )
        if check.awaits_repair:
            problem = (
                f"stopped replicating, because {mismatch}. Replace that table with a copy in the primary region,"
                " or run `sixfold regions follow` with an empty --dir and the same address"
            )
        else:
            problem = f"{progress.problem or check.failure or 'checking the repair'}; {mismatch}"
        return progress._replace(reached=False, problem=problem, mismatch=mismatch)
    problem = progress.problem or check.failure
    if not problem and check.pending and progress.reached and not reached:
        problem = f"still comparing {check.pending} with the primary's, after a schema change"
    return progress._replace(reached=reached, problem=problem, unchecked=check.pending)


async def executed_by(server: Mysqld) -> str:
    return gtids.text_of(await server.session.value("@@gtid_executed"))


def session_with(address: str, password: str, authority: str = "") -> SqlSession:
    """Return a session of the replication account. `authority` is the CA certificate that must have signed the server's."""
    host, port = host_and_port(address)
    # Like replication, the session is encrypted, but the certificate may be self-signed.
    tls = engine_tls(authority)

    async def connect() -> Any:
        return await connect_async(
            host=host, user=REPLICA, password=password, port=port, ssl=tls, settings=IN_UTC
        )

    return SqlSession(connect)
