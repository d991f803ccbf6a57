"""The indexes of the differential test, and queries that read a MySQL table through each of them."""

import re
import zlib
from typing import Any, Final, NamedTuple

from tests.harness.mysql_dialect import Connection


class Index(NamedTuple):
    """An index, and a condition that it can serve."""

    definition: str
    search: str
    covered: str = ""
    """The columns of an index-only scan."""


INDEXES: Final = {
    "PRIMARY": Index("", "id > 0", "id"),
    "descending": Index("INDEX descending (n DESC)", "n >= 0", "n"),
    "composite": Index("INDEX composite (word, at)", "word > ''", "word, at"),
    "prefix": Index("INDEX prefix (body(9))", "body > 'a'"),
    "computed": Index("INDEX computed (twice)", "twice >= 0", "twice"),
    "functional": Index("INDEX functional ((n MOD 7))", "n MOD 7 < 6"),
    "multivalued": Index("INDEX multivalued ((cast(tags AS unsigned ARRAY)))", "3 MEMBER OF (tags)"),
    "rtree": Index("SPATIAL rtree (spot)", "mbrcontains(linestring(point(0, 0), point(70, 70)), spot)"),
    "words": Index("FULLTEXT words (body)", "MATCH (body) AGAINST ('{}' IN BOOLEAN MODE)"),
    "ngrams": Index(
        "FULLTEXT ngrams (word) WITH PARSER ngram", "MATCH (word) AGAINST ('{}' IN BOOLEAN MODE)"
    ),
}
_TERMS: Final = {"words": ("about", "cats", "+with +dogs", "wo*"), "ngrams": ("ab", "ts", "+do +gs")}
"""They include a stopword of InnoDB and one of the user. Relevance is left out, because it uses estimates.
So are phrases, for which any server misses rows that overlapping transactions have inserted."""

_OBJECTS: Final = (
    "SELECT default_collation_name FROM information_schema.schemata WHERE schema_name = database()",
    "SELECT trigger_name, event_object_table, action_order, action_statement, sql_mode, collation_connection, definer"
    " FROM information_schema.triggers WHERE trigger_schema = database() ORDER BY 1",
    "SELECT routine_name, routine_definition, sql_mode, collation_connection, definer"
    " FROM information_schema.routines WHERE routine_schema = database() ORDER BY 1",
    # A secondary region disables events.
    "SELECT event_name, event_definition, time_zone, starts, sql_mode"
    " FROM information_schema.events WHERE event_schema = database() ORDER BY 1",
)


def answers_of(session: Connection, database: str) -> dict[tuple[str, ...], Any]:
    """Read each table of a database in every way."""
    session.select_db(database)
    answers: dict[tuple[str, ...], Any] = {
        ("definition", database, each.split()[1]): session.execute(each).fetchall() for each in _OBJECTS
    }
    for table, kind in session.execute("SHOW FULL TABLES").fetchall():
        definition = session.execute(f"SHOW CREATE TABLE {table}").fetchone()[1]
        # An INSERT that is rolled back advances the counter only on the writer.
        lines = re.sub(r" AUTO_INCREMENT=\d+", "", definition).splitlines()
        answers |= {("definition", database, table, f"line {at}"): line for at, line in enumerate(lines)}
        if kind == "VIEW":
            answers["view", database, table] = _digest(session, f"TABLE {table}")
            continue
        answers["table scan", database, table] = _digest(session, f"SELECT * FROM {table} USE INDEX ()")
        for name in {row[2] for row in session.execute(f"SHOW INDEX FROM {table}")} & INDEXES.keys():
            for (path, term), query in _queries(table, name).items():
                _check_plan(session, query, name, is_covered=path == "index-only")
                answers[f"{path} ({name})", database, table, term] = _digest(session, query)
    return answers


def _queries(table: str, name: str) -> dict[tuple[str, str], str]:
    index = INDEXES[name]
    source = f"FROM {table} FORCE INDEX ({name}) WHERE {index.search}"
    if index.definition.startswith("FULLTEXT"):
        return {("full-text", term): f"SELECT * {source.format(term)}" for term in _TERMS[name]}
    covered = {("index-only", ""): f"SELECT {index.covered} {source}"} if index.covered else {}
    return {("index", ""): f"SELECT * {source}", **covered}


def _check_plan(session: Connection, query: str, index: str, *, is_covered: bool) -> None:
    plan = session.execute(f"EXPLAIN FORMAT=TRADITIONAL {query}").fetchone()
    key, extra = plan[6], (plan[-1] or "").split("; ")
    assert key == index and (not is_covered or "Using index" in extra), f"{query} has the plan {plan}"


def _digest(session: Connection, query: str) -> tuple[int, int]:
    rows = session.execute(query).fetchall()
    return len(rows), zlib.crc32("".join(sorted(map(repr, rows))).encode())
