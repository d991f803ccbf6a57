"""MySQL as a member of a multi-writer cluster: group replication in multi-primary mode.

The plugin is loaded on the command line, so a copy of a member's volume is an ordinary database.
"""

import uuid
from collections.abc import Mapping
from contextlib import closing, suppress
from functools import partial
from pathlib import PurePath
from typing import Final

from cluster.writer_group import MEMBERS_MAX, GroupAssignment, MemberState, Peer, majority_of
from db_instance.engines.engine import EngineEnvironment, EngineError, GroupView, UntilSoleWriter
from db_instance.engines.mysql.binaries import MysqlBinaries
from db_instance.engines.mysql.configuration.accounts import REPLICA
from db_instance.engines.mysql.replication import gtids
from db_instance.engines.mysql.replication.conflicts import ApplierWatch
from db_instance.engines.mysql.replication.replay_check import (
    ReplayCheck,
    allow_comparisons,
    forget_comparisons,
)
from db_instance.engines.mysql.replication.replica import FORGET_SOURCE, Replication
from db_instance.engines.mysql.replication.shipping import session_with
from db_instance.engines.mysql.replication.table_comparison import TableComparison
from db_instance.engines.mysql.server import Mysql
from db_instance.engines.mysql.sessions import SqlError, root_session
from db_instance.engines.mysql.startup.copies import refusing_replicas_of_old_group
from runtime.clock import Clock
from runtime.logs import get_logger
from runtime.network.addresses import address_at

events = get_logger("instance")

_OF_PLUGIN: Final = {
    "single_primary_mode": "OFF",
    "enforce_update_everywhere_checks": "ON",
    "recovery_use_ssl": "ON",
    # Only the instance makes a server join the group. A server that drops out stays read-only until it is killed.
    "start_on_boot": "OFF",
    "autorejoin_tries": "0",
    "exit_state_action": "READ_ONLY",
    "unreachable_majority_timeout": "10",
    # A member is suspected after 5 s of silence. Commits are slow until it is expelled.
    "member_expel_timeout": "0",
    "recovery_retry_count": "3",
    "recovery_reconnect_interval": "1",
    "message_cache_size": "128M",
}

_OF_SERVER: Final = {
    "super_read_only": "ON",
    # After a long downtime, a start would purge the log with commits that only this member has.
    "binlog_expire_logs_auto_purge": "OFF",
    "auto_increment_increment": str(MEMBERS_MAX),
}

_BEHIND_MAX: Final = 100
"""Flow control slows the writers down while a member has more than this many transactions to apply."""

_BEHIND_MAX_WHILE_JOINING: Final = 5
"""A member goes online only when it is less than a second behind. Under full load it would never get that close."""

_POLL_S: Final = 0.02
_APPLIER: Final = "group_replication_applier"
_CHANNELS: Final = (_APPLIER, "group_replication_recovery")

_VIEW: Final = """
SELECT member_id = @@server_uuid AS own, member_host AS host, member_port AS port, member_state AS state,
       count_transactions_remote_in_applier_queue AS queued, count_transactions_local_rollback AS conflicts
  FROM performance_schema.replication_group_members
  LEFT JOIN performance_schema.replication_group_member_stats USING (member_id)
"""

_FIRST_ERROR: Final = """(SELECT data FROM performance_schema.error_log
  WHERE prio = 'Error' AND subsystem = 'Repl' AND logged >= %s ORDER BY logged LIMIT 1)"""


def _communication_settings(own: Peer, authority: str) -> dict[str, str]:
    """On several machines, members connect to each other's SQL ports, with TLS and the password of REPLICA."""
    if own.address != own.sql:
        return {"ip_allowlist": "127.0.0.0/8"}
    tls = {"ssl_mode": "VERIFY_CA", "recovery_ssl_ca": authority} if authority else {"ssl_mode": "REQUIRED"}
    return {"communication_stack": "MYSQL", **tls}


def member_settings(assignment: GroupAssignment, id: str, authority: str) -> dict[str, str]:
    ids = [each.id for each in assignment.peers]
    own = assignment.peers[ids.index(id)]
    of_plugin = {
        **_OF_PLUGIN,
        **_communication_settings(own, authority),
        "group_name": str(uuid.uuid5(uuid.NAMESPACE_OID, assignment.identity)),
        "local_address": own.address,
    }
    named = {f"group_replication_{name}": value for name, value in of_plugin.items()}
    return {**_OF_SERVER, "auto_increment_offset": str(1 + ids.index(id)), **named}


class MysqlMember(Mysql):
    """One run of a MySQL server in a replication group. `engine.MemberEngine` describes the methods."""

    def __init__(
        self,
        env: EngineEnvironment,
        binaries: MysqlBinaries,
        settings: Mapping[str, str],
        clock: Clock,
        assignment: GroupAssignment,
        id: str,
    ) -> None:
        super().__init__(env, binaries, settings, clock)
        self.peers = assignment.peers
        self._id = id
        self._assignment = assignment
        self._session = root_session(self._sandbox.folder)
        """The session for group operations. They may take long, so `activity` uses another one."""
        self._entered_at: object = None
        self._behind_max = 0
        self._check: ReplayCheck | None = None
        self._applier = ApplierWatch(self._server.session, clock, _APPLIER)
        self.ended.add_done_callback(lambda _: self._session.close())

    async def start(self, alone: UntilSoleWriter) -> None:
        fixed = member_settings(self._assignment, self._id, self._authority)
        self._server.run_in_background(self._prefetch())
        await self._server.start(self._settings, {"plugin_load": "group_replication.so", **fixed})
        await alone()
        refusal = await refusing_replicas_of_old_group(self._data, self._assignment.identity)
        self._refuses_replicas = bool(refusal)
        # Each member sets the password for itself, because the group rejects a member with a transaction of its own.
        await self._server.open(
            [FORGET_SOURCE, *refusal, "SET sql_log_bin = OFF", *self._password_statements(self._env)]
        )

    async def ready(self) -> None:
        """Also start to compare new tables with those of the first member, whose volume the backup copies."""
        await super().ready()
        new_session = partial(root_session, self._sandbox.folder)
        if self._id == self.peers[0].id:
            await forget_comparisons(self._data)
            return
        password = await self._data.replica_password()
        file = self._sandbox.folder.path / PurePath(self._authority).name
        authority = file.read_text() if self._authority else ""
        comparison = TableComparison(
            new_session, lambda: session_with(self.peers[0].sql, password, authority), both_write=True
        )
        self._check = ReplayCheck(self._data, self._server.session, comparison, self._clock)
        await self._check.load()
        self._server.run_in_background(self._check.run())

    async def position(self) -> tuple[str, int]:
        executed = gtids.text_of(await self._session.value("@@gtid_executed"))
        return executed, gtids.count(executed)

    async def bootstrap(self, positions: Mapping[str, str]) -> None:
        for peer in self.peers:
            if not gtids.is_within(positions.get(peer.id, gtids.NONE), (await self.position())[0]):
                await self._fetch(peer.id, peer.sql, positions[peer.id])
        await self._session.query("SET GLOBAL group_replication_bootstrap_group = ON")
        # The plugin makes a group of one writable. The lock blocks writes until the server is read-only again.
        with closing(root_session(self._sandbox.folder)) as locking:
            await locking.query("FLUSH TABLES WITH READ LOCK")
            await self.join()
            while await self._session.value("@@read_only"):
                await self.view()
                await self._clock.sleep(_POLL_S)
            await self._session.query(
                "SET GLOBAL super_read_only = ON, GLOBAL group_replication_bootstrap_group = OFF"
            )

    async def _fetch(self, id: str, address: str, position: str) -> None:
        """Replicate from a peer up to `position`. The group has certified those transactions, so they cannot
        conflict with ours."""
        password = await self._data.replica_password()
        replication = Replication(self._session, self._clock, address, password, self._authority)
        for statement in replication.first_statements:
            await self._session.query(statement)
        while await self._session.value("wait_for_executed_gtid_set(%s, 1)", position):
            if (state := await replication.state()).has_stopped:
                raise EngineError(f"it cannot fetch the last commits of {id}: {state.error}")
        await self._session.query(f"STOP REPLICA; {FORGET_SOURCE}")
        events.info("member.fetched", source=id)

    async def join(self) -> None:
        for channel in _CHANNELS:
            with suppress(SqlError):  # the volume has never been in a group
                await self._session.query(f"{FORGET_SOURCE} FOR CHANNEL %s", channel)
        seeds = ",".join(each.address for each in self.peers if each.id != self._id)
        await self._session.query("SET GLOBAL group_replication_group_seeds = %s", seeds)
        self._entered_at = await self._session.value("now(6)")
        try:
            password = await self._data.replica_password()
            await self._session.query("START GROUP_REPLICATION USER = %s, PASSWORD = %s", REPLICA, password)
        except SqlError as error:
            raise EngineError(f"it cannot join the other writers: {await self._first_error()}") from error

    async def view(self) -> GroupView:
        rows = await self._session.query(_VIEW)
        own = next((row for row in rows if row["own"]), None)
        if own is None or own["state"] not in ("ONLINE", "RECOVERING"):
            raise EngineError(f"it was expelled from the group: {await self._first_error()}")
        await self._set_flow_control(any(row["state"] == "RECOVERING" for row in rows))
        reachable = sum(row["state"] in ("ONLINE", "RECOVERING") for row in rows)
        state = MemberState.ONLINE if own["state"] == "ONLINE" else MemberState.JOINING
        addresses = {address_at(row["host"], row["port"]) for row in rows}
        return GroupView(
            state if reachable >= majority_of(len(rows)) else MemberState.CUT_OFF,
            tuple(each.id for each in self.peers if each.sql in addresses),
            reachable,
            own["queued"] or 0,
            own["conflicts"] or 0,
            self._check.mismatch.description if self._check and self._check.mismatch else "",
        )

    async def _set_flow_control(self, one_joins: bool) -> None:
        if (wanted := _BEHIND_MAX_WHILE_JOINING if one_joins else _BEHIND_MAX) != self._behind_max:
            await self._session.query(
                "SET GLOBAL group_replication_flow_control_applier_threshold = %s", wanted
            )
            self._behind_max = wanted

    async def _first_error(self) -> str:
        found = await self._session.value(_FIRST_ERROR, self._entered_at)
        text = str(found or "see mysql.log").removeprefix("Plugin group_replication reported: ")
        return text.strip("'").partition(". ")[0]

    async def allow_writes(self, allowed: bool) -> None:
        """Read `read_only` before setting it, because the plugin also changes it."""
        (now,) = await self._session.query(
            "SELECT @@read_only AS refuses, @@binlog_expire_logs_auto_purge AS purges"
        )
        if allowed and (now["refuses"] or not now["purges"]):
            await self._session.query("SET GLOBAL read_only = OFF, GLOBAL binlog_expire_logs_auto_purge = ON")
            if self._check is None:
                self._server.run_in_background(
                    allow_comparisons(root_session(self._sandbox.folder), self._clock)
                )
        elif not allowed and not now["refuses"]:
            await self._session.query("SET GLOBAL super_read_only = ON")

    async def stop(self, *, within_s: float) -> None:
        self._session.close()  # the server would wait two seconds for it
        await super().stop(within_s=within_s)

    async def catch_up(self) -> None:
        """Run a query with the consistency BEFORE, which waits until the group's earlier transactions are committed
        here."""
        with closing(root_session(self._sandbox.folder)) as session:
            await session.query("SET group_replication_consistency = 'BEFORE'")
            await session.query("SELECT 1 FROM mysql.user LIMIT 1")
            await self.view()  # outside the group, the query would not have waited
