"""Replication of another server's binary log, by a reader or by the writer of a secondary region."""

from typing import Final, NamedTuple

from pymysql.converters import escape_str

from db_instance.engines.mysql.configuration.accounts import REPLICA
from db_instance.engines.mysql.sessions import SqlSession
from runtime.clock import Clock
from runtime.network.addresses import host_and_port

FORGET_SOURCE: Final = "RESET REPLICA ALL"

_STATE: Final = """
SELECT receiver.service_state AS receiver, applier.service_state AS applier,
       coalesce(workers.error, nullif(coordinator.last_error_message, ''), receiver.last_error_message) AS error,
       concat(count_received_heartbeats, ' ', last_queued_transaction) AS news,
       count_received_heartbeats > 0 OR last_queued_transaction <> '' AS has_heard,
       coalesce(unix_timestamp(now(6)) - unix_timestamp(workers.applying), 0) AS lag_s,
       coalesce(unix_timestamp(workers.applied), 0) AS applied_s
  FROM performance_schema.replication_connection_status AS receiver
  JOIN performance_schema.replication_applier_status AS applier USING (channel_name)
  LEFT JOIN performance_schema.replication_applier_status_by_coordinator AS coordinator USING (channel_name)
  JOIN (SELECT max(nullif(last_error_message, '')) AS error,
               min(if(applying_transaction = '', NULL, applying_transaction_immediate_commit_timestamp)) AS applying,
               max(last_applied_transaction_original_commit_timestamp) AS applied
          FROM performance_schema.replication_applier_status_by_worker WHERE channel_name = '') AS workers
 WHERE channel_name = ''
"""


class ReplicaState(NamedTuple):
    """The state of a replica's replication channel."""

    is_connected: bool
    has_stopped: bool
    """True if replication will not resume by itself."""
    error: str
    silent_s: float
    lag_s: float
    applied_s: float
    """When the source committed the newest transaction that was applied here; 0 if there was none."""
    receiver_has_stopped: bool = True


class Replication:
    """Configures and monitors a replica's replication channel.

    `authority` is the file with the CA certificate that must have signed the source's certificate.
    """

    def __init__(
        self,
        session: SqlSession,
        clock: Clock,
        address: str,
        password: str,
        authority: str = "",
        compresses: bool = False,
    ) -> None:
        self.authority = authority
        self.address = address
        self.password = password
        self._compresses = compresses
        self._session = session
        self._clock = clock
        self._last_progress = ""
        self._heard_s: float | None = None

    @property
    def first_statements(self) -> list[str]:
        return [FORGET_SOURCE, *self._start_statements(self.address)]

    @property
    def start_receiver(self) -> str:
        return self._start_statements(self.address, "IO_THREAD")[-1]

    def _start_statements(self, address: str, threads: str = "") -> list[str]:
        """Return statements that make the server replicate from this address. The password is stored in no table."""
        host, port = host_and_port(address)
        algorithms = "zstd,uncompressed" if self._compresses else "uncompressed"
        return [
            f"CHANGE REPLICATION SOURCE TO SOURCE_HOST = {escape_str(host)}, SOURCE_PORT = {port}, SOURCE_SSL = 1,"
            f" SOURCE_SSL_CA = {escape_str(self.authority)},"
            f" SOURCE_COMPRESSION_ALGORITHMS = '{algorithms}', SOURCE_ZSTD_COMPRESSION_LEVEL = 1,"
            " SOURCE_CONNECT_RETRY = 1, SOURCE_RETRY_COUNT = 0, SOURCE_HEARTBEAT_PERIOD = 0.5"
            + ("" if threads else ", SOURCE_AUTO_POSITION = 1"),
            f"START REPLICA {threads} USER = '{REPLICA}' PASSWORD = {escape_str(self.password)}",
        ]

    async def follow(self, address: str, compresses: bool) -> None:
        """Switch to a new source. The GTIDs are on the volume, so they continue at the next writer. Raises SqlError."""
        if address != self.address:
            self._compresses = compresses
            # One multi-statement query, so that `state` never sees the stopped thread.
            statements = ["STOP REPLICA IO_THREAD", *self._start_statements(address, "IO_THREAD")]
            await self._session.query("; ".join(statements))
            self.address = address

    async def set_password(self, password: str) -> None:
        """Reconnect with this password. Raises SqlError."""
        self.password = password
        await self._session.query(f"STOP REPLICA IO_THREAD; {self.start_receiver}")

    async def start_if_stopped(self) -> None:
        """Start the replication threads, unless both run. Raises SqlError."""
        if (await self.state()).has_stopped:
            await self._session.query("; ".join(["STOP REPLICA", *self._start_statements(self.address)]))

    async def until_applied(self) -> None:
        """Return once everything that has been received so far is committed here. Raises SqlError."""
        await self._session.query(
            "SELECT wait_for_executed_gtid_set(received_transaction_set)"
            " FROM performance_schema.replication_connection_status WHERE channel_name = ''"
        )

    async def state(self) -> ReplicaState:
        rows, now_s = await self._session.query(_STATE), self._clock.monotonic()
        if not rows:
            return ReplicaState(False, True, "it was not set up", 0.0, 0.0, 0.0)
        row = rows[0]
        if self._heard_s is None or row["news"] != self._last_progress:
            self._last_progress, self._heard_s = row["news"], now_s
        return ReplicaState(
            row["receiver"] == "ON" and bool(row["has_heard"]),
            "OFF" in (row["receiver"], row["applier"]),
            row["error"],
            now_s - self._heard_s,
            max(0.0, float(row["lag_s"])),
            float(row["applied_s"]),
            row["receiver"] == "OFF",
        )
