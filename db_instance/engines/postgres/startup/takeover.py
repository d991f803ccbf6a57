"""Disables the links to other servers that a copy or a backtracked cluster must not use, and records which ones.

    clone, restore, a region that leaves    slots, subscriptions, archive, foreign servers, jobs of pg_cron
    backtrack, promotion of a region        slots and subscriptions: the other side has seen commits that are gone

Every step may be interrupted. Marker files on the volume say what remains to be done, and change only when it is
done.

The instance opens a session in each database to find these objects. A look at the catalog's files would not
do, because an empty file does not prove an empty catalog after VACUUM FULL.
"""

import asyncio
import json
from collections.abc import Iterable, Mapping
from typing import Final

import psycopg

from cluster.imports import ID_PREFIX
from db_instance.engines.data_directory import output_of
from db_instance.engines.engine import DisabledLink
from db_instance.engines.postgres.configuration.settings import READER_SLOT
from db_instance.engines.postgres.files import copies
from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.replication.importing import END_IN_COPY
from db_instance.engines.postgres.replication.shipping import WalShipping, is_of_region
from db_instance.engines.postgres.sessions import Sessions, refuses_everybody
from runtime.logs import get_logger

events = get_logger("instance")

_OWNER: Final = "owner"
"""A marker file with the number of the cluster that the database belongs to, if it began as a copy."""
_LEFT: Final = "left"
"""The value of _OWNER in a region that has left its global database."""

_PENDING: Final = "takeover"
"""A marker file with the event that the next writer must handle; empty if there is none."""
_BACKTRACKED: Final = "backtracked"
_FOLLOWED: Final = "followed "
"""This prefix is followed by the id of a global database. A region that leaves it gets a new id."""

_RECORD: Final = "disabled"
"""A marker file in JSON that lists what was disabled, and for which owner and history."""
_REPORTED_MAX: Final = 50

_SESSIONS_MAX: Final = 3
"""How many databases are checked at the same time. The first session in each reads its catalog from storage."""


class Takeover:
    """The part of a writer's start that detaches a copied or backtracked database from other servers."""

    def __init__(self, data: DataDirectory, sessions: Sessions, shipping: WalShipping) -> None:
        self.new_owner = ""
        """The new value of _OWNER during the first start of a copy; otherwise empty."""
        self.stops_subscriptions = False
        self._data = data
        self._sessions = sessions
        self._shipping = shipping
        self._pending = self._key = ""
        self._disabled: list[DisabledLink] = []

    @property
    def disabled(self) -> tuple[DisabledLink, ...]:
        """The disabled links for status reports, at most _REPORTED_MAX and a count of the rest."""
        # The subscription of an import is dropped, so it is not reported.
        shown = [each for each in self._disabled if not each.name.startswith(ID_PREFIX)]
        if (more := len(shown) - _REPORTED_MAX) <= 0:
            return tuple(shown)
        rest = DisabledLink(
            "more", str(more), advice="The writer's log names them in the events `copy.disabled`."
        )
        return (*shown[:_REPORTED_MAX], rest)

    async def was_copied(self) -> bool:
        return bool(await self._data.read_marker(_OWNER))

    async def note_secondary(self) -> None:
        """Record that the volume belongs to a secondary region. Call this before it replicates."""
        if await self._data.read_marker(_PENDING) != (followed := await self._followed()):
            await self._data.write_marker(_PENDING, followed)
        if await self._data.read_marker(_RECORD):
            await self._data.write_marker(_RECORD, "")

    async def _followed(self) -> str:
        return _FOLLOWED + await self._shipping.global_database()

    async def plan(self, owner: int, histories_used: int) -> bool:
        """Determine what this start must do, without changing anything. Return True if the cluster is a copy of
        another one."""
        noted, self._pending = await self._data.read_marker(_OWNER), await self._data.read_marker(_PENDING)
        if owner and noted != str(owner):
            self.new_owner = str(owner)
        elif self._pending.startswith(_FOLLOWED) and self._pending != await self._followed():
            self.new_owner = str(owner or _LEFT)
        has_gap = self._pending == _BACKTRACKED or self._shipping.loses_commits
        self.stops_subscriptions = bool(self.new_owner) or has_gap
        self._key = f"{owner} {histories_used}"
        record = json.loads(await self._data.read_marker(_RECORD) or "{}")
        self._disabled = [DisabledLink(**each) for each in record.get(self._key, ())]
        return bool(owner) or _LEFT in (noted, self.new_owner)

    async def leave_source(self, chosen: Mapping[str, str]) -> None:
        """Remove the source's slots and settings before the first start of a copy. `chosen` are the settings of --set."""
        settings = copies.settings_of_source(chosen, await self._data.altered())
        await self.record([*settings, *await self._slots()])
        await self._data.run(copies.LEAVE_SOURCE)

    async def note_backtrack(self) -> None:
        """Record a backtrack before the slots are deleted. Once the server has begun its timeline, nothing else
        shows it."""
        if not self.new_owner:
            await self.record(await self._slots())
            await self._data.write_marker(_PENDING, _BACKTRACKED)
            self._pending, self.stops_subscriptions = _BACKTRACKED, True

    async def disable_links(self) -> None:
        """Disable the links that only SQL can disable. Raises psycopg.OperationalError."""
        async with await self._sessions.connect() as session:
            await session.execute(copies.RAW_SESSION)
            links = copies.SUBSCRIPTIONS_OF_COPY if self.new_owner else copies.SUBSCRIPTIONS_WITH_GAP
            await self._disable(session, links)
            databases = [name for (name,) in await _rows(session, copies.DATABASES)] if self.new_owner else []
        sessions = asyncio.Semaphore(_SESSIONS_MAX)
        are_plain = await asyncio.gather(*(self._has_no_links(each, sessions) for each in databases))
        for database, is_plain in zip(databases, are_plain, strict=True):
            if not is_plain or self._has_import(database):
                await self._disable_in(database)

    async def complete(self) -> None:
        """Record that the takeover is complete. Call this after `disable_links`, once no subscription has a worker."""
        if self.new_owner:
            await self._data.write_marker(_OWNER, self.new_owner)
        if self._pending:
            await self._data.write_marker(_PENDING, "")
            self._pending = ""

    async def _has_no_links(self, database: str, sessions: asyncio.Semaphore) -> bool:
        """Return True if the database has neither a foreign server nor pg_cron; False also after any error."""
        try:
            async with sessions, await self._sessions.connect_to(database) as session:
                await session.execute(copies.RAW_SESSION)
                return not (
                    await _rows(session, copies.HAS_FOREIGN_SERVERS) or await _rows(session, copies.HAS_CRON)
                )
        except psycopg.Error:
            return False

    def _has_import(self, database: str) -> bool:
        return any(each.database == database and each.name.startswith(ID_PREFIX) for each in self._disabled)

    async def _disable_in(self, database: str) -> None:
        try:
            session = await self._sessions.connect_to(database)
        except psycopg.OperationalError as error:
            if refuses_everybody(error):
                raise
            return await self.record([copies.unchecked(database)])
        async with session:
            await session.execute(copies.RAW_SESSION)
            if await _rows(session, copies.HAS_FOREIGN_SERVERS):
                await self._disable(session, copies.FOREIGN_SERVERS)
            if await _rows(session, copies.HAS_S3):  # it has a foreign server, so its database gets here
                await self.record([copies.S3_ACCESS])
            if self._has_import(database):
                await session.execute(END_IN_COPY)
            if await _rows(session, copies.HAS_CRON):
                await self._disable(session, copies.CRON_JOBS)

    async def _disable(self, session: psycopg.AsyncConnection, links: copies.LinkKind) -> None:
        if rows := await _rows(session, links.find):
            await self.record(
                DisabledLink(links.kind, name, database, links.advice, enable)
                for name, database, enable in rows
            )
            await session.execute(links.disable)

    async def _slots(self) -> list[DisabledLink]:
        names = (await output_of("ls", self._data.path / "pg_replslot") or "").split()
        return [
            copies.deleted_slot(name)
            for name in names
            if not (is_of_region(name) or name.startswith((READER_SLOT, "pg_walreceiver_")))
        ]

    async def record(self, found: Iterable[DisabledLink]) -> None:
        """Record links before they are disabled: after an interruption, they could not be found any more."""
        if new := [each for each in found if each not in self._disabled]:
            record = {self._key: [each._asdict() for each in (*self._disabled, *new)]}
            await self._data.write_marker(_RECORD, json.dumps(record))
            self._disabled += new
            for each in new:
                events.info("copy.disabled", **each._asdict())


async def _rows(session: psycopg.AsyncConnection, query: str) -> list[list[str]]:
    """Run a query and decode its rows, because text arrives as bytes in a RAW_SESSION."""
    rows = await (await session.execute(query)).fetchall()
    return [[value.decode(errors="replace") for value in row] for row in rows]
