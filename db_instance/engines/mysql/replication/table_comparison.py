"""Compares a table of a replica with its source's, while clients keep writing to it.

No lock stops the writes, so the two servers are never read at the same transaction. Each round therefore sums the
rows' hashes in buckets. A bucket that differs because of a change in transit is equal in a later round, whereas a wrong
row makes its bucket differ by the same amount in every round.
"""

import asyncio
import json
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from typing import Final

from cluster.engines.mysql_names import quote_name
from cluster.engines.table_name import TableName
from db_instance.engines.engine import EngineError
from db_instance.engines.mysql.configuration.accounts import REPLICA
from db_instance.engines.mysql.replication import gtids
from db_instance.engines.mysql.replication.table_builds import OF_WEEKS, Build, builds_of, builds_of_weeks
from db_instance.engines.mysql.sessions import Row, SqlError, SqlSession

NewSession = Callable[[], SqlSession]

_BUCKETS: Final = 16384
_CONFIRMATIONS: Final = 16
"""A difference must repeat this often in a row, because a row that alternates between two values can repeat one by chance."""
_ROUNDS_MAX: Final = 40
_ANSWER_S: Final = 60.0
_POLL_S: Final = 0.2

_COLUMNS: Final = "definition"
_STOPWORDS: Final = "full-text stopword settings"

_PROCEDURE: Final = "mysql.sixfold_set_ft_aux_table"

ALLOW_COMPARISON: Final = f"""SET sql_log_bin = OFF;
CREATE PROCEDURE IF NOT EXISTS {_PROCEDURE}(name text) SET GLOBAL innodb_ft_aux_table = name;
GRANT EXECUTE ON PROCEDURE {_PROCEDURE} TO {REPLICA};
GRANT SELECT, SHOW VIEW, PROCESS ON *.* TO {REPLICA};
REVOKE SELECT ON mysql.* FROM {REPLICA}"""
"""Lets replicas read the tables whose changes they receive. A logged statement could wait for a secondary region."""

_DEFINITION: Final = """
SELECT column_name AS name, data_type AS type, collation_name AS collation, is_nullable AS is_nullable,
       extra LIKE '%%VIRTUAL GENERATED%%' AS is_virtual,
       (SELECT engine FROM information_schema.tables WHERE table_schema = %s AND table_name = %s) AS engine
  FROM information_schema.columns WHERE table_schema = %s AND table_name = %s ORDER BY ordinal_position
"""
_WEEKS: Final = " UNION ALL ".join(
    f"SELECT concat_ws('.', table_schema, table_name) AS name, convert({text} USING utf8mb4) AS text"
    f" FROM information_schema.{source} WHERE {text} LIKE '%week(%'"
    " AND table_schema NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys')"
    for source, text in (
        ("columns", "generation_expression"),
        ("columns", "column_default"),
        ("statistics", "expression"),
        ("views", "view_definition"),
        ("check_constraints NATURAL JOIN information_schema.table_constraints", "check_clause"),
    )
)
_CREATED: Final = """
SELECT unix_timestamp(create_time) AS time_s FROM information_schema.tables
 WHERE concat_ws('.', table_schema, table_name) = %s
"""
_FULL_TEXT: Final = """
SELECT `key` AS name, value AS value FROM information_schema.innodb_ft_config WHERE @@innodb_ft_aux_table = %s
"""
_WAITERS: Final = """
SELECT 1 FROM performance_schema.metadata_locks WHERE lock_status = 'PENDING' AND object_schema = %s AND object_name = %s
UNION SELECT 1 FROM performance_schema.processlist WHERE state = 'Waiting for table flush'
"""
_EXACT_TEXT: Final = {"float": "{} + 0e0", "vector": "hex({})"}


class ComparedServer:
    """Reads one side of a comparison. Its methods raise EngineError."""

    def __init__(self, new_session: NewSession, *, is_own: bool) -> None:
        self._new_session = new_session
        self._session = new_session()
        self._set_aux_table = "SET GLOBAL innodb_ft_aux_table = %s" if is_own else f"CALL {_PROCEDURE}(%s)"

    def close(self) -> None:
        self._session.close()
        self._session = self._new_session()  # a member may move to another machine

    async def _query(self, statement: str, *values: object) -> list[Row]:
        async with _answered():
            return await self._session.query(statement, *values)

    async def executed(self) -> str:
        return gtids.text_of((await self._query("SELECT @@global.gtid_executed AS gtids"))[0]["gtids"])

    async def until_applied(self, position: str) -> None:
        while (await self._query("SELECT wait_for_executed_gtid_set(%s, 1) AS waits", position))[0]["waits"]:
            pass

    async def builds(self) -> dict[str, Build]:
        rows = await self._query("SELECT table_id AS id, name AS name FROM information_schema.innodb_tables")
        return builds_of((row["id"], row["name"]) for row in rows) | await self.weeks()

    async def weeks(self) -> dict[str, Build]:
        return builds_of_weeks((row["name"], row["text"]) for row in await self._query(_WEEKS))

    async def version_of(self, stored: str, builds: dict[str, Build]) -> list[int]:
        """Return numbers that change when this entry of `builds` is rebuilt, replaced or dropped."""
        ids = sorted(builds[stored].ids) if stored in builds else []
        if not stored.startswith(OF_WEEKS):
            return ids
        rows = await self._query(_CREATED, stored.removeprefix(OF_WEEKS))
        return ids + [int(row["time_s"]) for row in rows]

    async def tables(self) -> list[TableName]:
        rows = await self._query(
            "SELECT table_schema AS db, table_name AS name FROM information_schema.tables WHERE engine = 'InnoDB'"
        )
        return [TableName(row["db"], row["name"]) for row in rows]

    async def columns(self, table: TableName) -> list[Row]:
        await self._query("SET show_gipk_in_create_table_and_information_schema = ON")
        return await self._query(_DEFINITION, *table, *table)

    async def stopwords(self, stored: str) -> str | None:
        """Return the stopword table that InnoDB has stored for a table: empty for its own list, None for no stopwords."""
        await self._query(self._set_aux_table, stored)
        found: dict[str, str] = {row["name"]: row["value"] for row in await self._query(_FULL_TEXT, stored)}
        await self._query(self._set_aux_table, None)
        if not found:
            raise EngineError("another session has changed innodb_ft_aux_table")
        return None if found["use_stopword"] == "0" else found["stopword_table_name"]

    async def checksums(
        self, table: TableName, columns: list[Row], until_due: Callable[[], Awaitable[None]]
    ) -> Counter[str]:
        """Scan the table after `until_due`.

        The scan gives way to a schema change, behind which all clients of the table would wait.
        """
        with closing(self._new_session()) as session:
            async with _answered():
                await session.query("SET transaction_isolation = 'REPEATABLE-READ'")
                id = await session.value("connection_id()")
            await until_due()
            scan = asyncio.create_task(session.value(_checksums_of(table, columns)))
            try:
                while not (await asyncio.wait([scan], timeout=_POLL_S))[0]:
                    if await self._query(_WAITERS, *table):
                        raise EngineError("other sessions keep locking the table")
                return Counter(json.loads(scan.result() or "{}"))
            finally:
                if scan.cancel():
                    with suppress(SqlError):  # the server has noticed the closed connection
                        await self._query("KILL %s", id)


@asynccontextmanager
async def _answered() -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(_ANSWER_S):
            yield
    except TimeoutError:
        raise EngineError(f"a query got no answer in {_ANSWER_S:.0f} s") from None


def _checksums_of(table: TableName, columns: list[Row]) -> str:
    values = (
        _EXACT_TEXT.get(it["type"], "{}").format(quote_name(it["name"]))
        for it in columns
        if not it["is_virtual"]
    )
    row = ", ".join(f"ifnull(crc32({each}), '')" for each in values) or "''"
    # CRC-32 alone is linear, so that values which have changed places could cancel out.
    hashes = f"SELECT crc32(sha2(concat_ws(',', {row}), 256)) AS hash FROM {quote_name(*table)}"
    sums = f"SELECT hash MOD {_BUCKETS} AS bucket, sum(hash + 1) AS total FROM ({hashes}) AS hashes GROUP BY bucket"
    return f"(SELECT json_objectagg(bucket, total) FROM ({sums}) AS sums)"


class TableComparison:
    """Compares tables of two servers. `both_write` means that the source also replicates from the own server."""

    def __init__(self, own: NewSession, source: NewSession, *, both_write: bool) -> None:
        self.own: Final = ComparedServer(own, is_own=True)
        self.source: Final = ComparedServer(source, is_own=False)
        self._both_write = both_write

    def close(self) -> None:
        """Close the connections. The next call opens new ones."""
        self.own.close()
        self.source.close()

    async def catch_up(self) -> None:
        """Wait until each server has what the other has committed so far."""
        await self.own.until_applied(await self._source_position())

    async def _source_position(self) -> str:
        if self._both_write:
            await self.source.until_applied(await self.own.executed())
        return await self.source.executed()

    async def difference(self, table: TableName, stored: str, build: Build) -> str:
        """Return what differs, as in "rows"; empty if nothing does. Raises EngineError if that is still unknown.

        `stored` and `build` are an entry of the own server's `builds`.
        """
        if stored.startswith(OF_WEEKS):
            return await self._week_difference(stored)
        full_text = stored if build.full_text else ""
        suspects: set[str] | None = None
        seen = Counter[tuple[str, int]]()
        for _ in range(_ROUNDS_MAX):
            position = await self._common_position()
            columns = await self.own.columns(table)
            if found := await self._catalog_difference(table, columns, full_text):
                deltas = {found: 0}
                await self.catch_up()
            else:
                deltas = await self._deltas(table, columns) if columns else {}
                suspects = set(deltas) if suspects is None else suspects & deltas.keys()
                if not (deltas := {each: deltas[each] for each in suspects}):
                    return ""
            # A commit is visible just before its GTID, so even a round without writes needs a second one.
            is_quiet = position is not None and position == await self._common_position()
            weight = _CONFIRMATIONS // 2 if is_quiet else 1
            seen = Counter({each: seen[each] + weight for each in deltas.items()})
            if max(seen.values()) >= _CONFIRMATIONS:
                return found or "rows"
        raise EngineError("too many of its rows keep changing")

    async def _week_difference(self, stored: str) -> str:
        for _ in range(_CONFIRMATIONS):
            expected = (await self.source.weeks()).get(stored)
            await self.catch_up()
            if expected == (await self.own.weeks()).get(stored):
                return ""
        return "mode of week() in the definition"

    async def _common_position(self) -> str | None:
        position = await self.source.executed()
        return position if position == await self.own.executed() else None

    async def _catalog_difference(self, table: TableName, columns: list[Row], full_text: str) -> str:
        if columns != await self.source.columns(table):
            return _COLUMNS
        if (
            columns
            and full_text
            and await self.own.stopwords(full_text) != await self.source.stopwords(full_text)
        ):
            return _STOPWORDS
        return ""

    async def _deltas(self, table: TableName, columns: list[Row]) -> dict[str, int]:
        """The own scan starts at about the transaction at which the source's did, whatever the lag."""
        position: asyncio.Future[str] = asyncio.get_running_loop().create_future()

        async def note_position() -> None:
            position.set_result(await self._source_position())

        async def reach_position() -> None:
            await self.own.until_applied(await position)

        scans = [
            asyncio.create_task(self.source.checksums(table, columns, note_position)),
            asyncio.create_task(self.own.checksums(table, columns, reach_position)),
        ]
        try:
            of_source, sums = await asyncio.gather(*scans)
        finally:
            for each in scans:
                each.cancel()
            await asyncio.wait(scans)
        sums.subtract(of_source)
        return {bucket: delta for bucket, delta in sums.items() if delta}
