"""The indexes of the differential test, and queries that read a PostgreSQL table through each of them."""

from typing import Any, Final, NamedTuple

from tests.harness.postgres_dialect import Connection


class Index(NamedTuple):
    """An index, and a query that no other index can serve."""

    definition: str
    search: str
    scans: tuple[str, ...]
    covered: str = ""
    """The columns of an index-only scan."""


_BITMAP: Final = ("Bitmap Index Scan",)
_PLAIN: Final = ("Index Scan",)
_ALL: Final = ("Index Only Scan", *_PLAIN, *_BITMAP)

INDEXES: Final = {
    "key": Index("btree (id)", "WHERE id > 0", _ALL, "id"),
    "duplicates": Index("btree (n DESC)", "WHERE n >= 0", _ALL, "n"),
    "partial": Index("btree ((id % 7)) WHERE id % 2 = 0", "WHERE id % 7 < 6 AND id % 2 = 0", _PLAIN),
    "hash": Index("hash ((id % 50))", "WHERE id % 50 = ANY (ARRAY(SELECT generate_series(0, 49)))", _BITMAP),
    "gin": Index("gin (tags) WITH (gin_pending_list_limit = 64)", "WHERE tags && '{1,2,3,5,8}'", _BITMAP),
    "fulltext": Index("gin (document) WITH (fastupdate = off)", "WHERE document @@ 'w1:* | x3'", _BITMAP),
    "trigrams": Index("gist (lower(word) gist_trgm_ops)", "WHERE lower(word) LIKE 'w1%'", _PLAIN),
    "gist": Index("gist (spot)", "WHERE spot <@ box '(0,0),(900,900)'", _ALL, "spot"),
    "spgist": Index("spgist (word)", "WHERE word ^@ 'w'", _ALL, "word"),
    "brin": Index("brin ((id + 1)) WITH (pages_per_range = 2)", "WHERE id + 1 BETWEEN 400 AND 900", _BITMAP),
    "bloom": Index("bloom ((id % 3))", "WHERE id % 3 = 1", _BITMAP),
    "hnsw": Index(
        "hnsw (embedding vector_l2_ops) WITH (m = 4, ef_construction = 8)",
        "ORDER BY embedding <-> '[40,40,40]' LIMIT 300",
        _PLAIN,
    ),
    "ivfflat": Index(
        "ivfflat (embedding vector_ip_ops) WITH (lists = 3)", "ORDER BY embedding <#> '[1,2,3]'", _PLAIN
    ),
}

_ENABLED: Final = {
    "Seq Scan": ("seqscan",),
    "Index Scan": ("indexscan",),
    "Index Only Scan": ("indexscan", "indexonlyscan"),
    "Bitmap Index Scan": ("bitmapscan",),
}

_RELATIONS: Final = """
SELECT relname, relkind, indrelid::regclass::text, indisvalid, relpersistence, relfilenode, reloptions,
       pg_get_indexdef(c.oid),
       ARRAY(SELECT (attname, atttypid, attmissingval)::text FROM pg_attribute WHERE attrelid = c.oid ORDER BY attnum)
  FROM pg_class c LEFT JOIN pg_index ON indexrelid = c.oid WHERE relnamespace = 'public'::regnamespace ORDER BY 1"""


def answers_of(session: Connection, *, only: str = "") -> dict[tuple[str, ...], Any]:
    """Read each table of the session's database in every way, or only with one kind of scan."""
    database, answers = session.info.dbname, {}
    session.execute("SET jit = off; SET enable_sort = off; SET hnsw.ef_search = 300; SET ivfflat.probes = 3")
    for name, kind, table, is_valid, persistence, *rest in session.execute(_RELATIONS).fetchall():
        answers["definition", database, name] = (kind, is_valid, persistence, rest)
        if persistence != "p":  # a standby cannot read unlogged tables
            continue
        if kind in "rm" and not only:
            answers["Seq Scan", database, name] = _digest(session, "Seq Scan", f"SELECT ctid, * FROM {name}")
            damage = session.execute(f"SELECT * FROM verify_heapam('{name}')").fetchall()
            assert not damage, f"{database}.{name} on port {session.info.port}: {damage}"
        if is_valid and (index := INDEXES.get(method := name.partition("_")[2])):
            for scan in (each for each in index.scans if only in ("", each)):
                columns = index.covered if scan == "Index Only Scan" else "ctid, id, n"
                query = f"SELECT {columns} FROM {table} {index.search}"
                answers[f"{scan} ({method})", database, name] = _digest(session, scan, query)
            if index.definition.startswith("btree") and not only:
                session.execute(f"SELECT bt_index_check('{name}', true)")
    return answers


def _digest(session: Connection, scan: str, query: str) -> tuple[int, int]:
    switches = ("seqscan", "indexscan", "indexonlyscan", "bitmapscan")
    session.execute("; ".join(f"SET enable_{each} = {each in _ENABLED[scan]}" for each in switches))
    query = f"SELECT count(*), sum(hashtext(found::text)) FROM ({query} OFFSET 0) found"
    plan = str(session.execute(f"EXPLAIN {query}").fetchall())
    assert scan in plan, f"{query} has no {scan}: {plan}"
    return session.execute(query).fetchone()
