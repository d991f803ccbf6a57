"""Lists what the publications of a PostgreSQL import do not carry, so that `status` never counts it as up to date."""

from typing import Final

import psycopg

_NAMES_MAX: Final = 10

_UNFOLLOWED: Final = f"""
SELECT kind, count(*), (array_agg(name ORDER BY name))[:{_NAMES_MAX}] FROM (
  SELECT CASE WHEN relkind = 'S' THEN 'the sequence' WHEN relkind = 'm' THEN 'the materialized view'
              WHEN pubinsert AND to_jsonb(member) ->> 'prqual' IS NULL THEN 'UPDATE and DELETE in the table'
              ELSE 'the table' END,
         format('%%I.%%I', nspname, relname)
    FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
    LEFT JOIN (pg_publication_rel AS member JOIN pg_publication AS own ON own.oid = prpubid AND starts_with(pubname, %s))
           ON prrelid = pg_class.oid
   WHERE relkind IN ('r', 'm', 'S') AND relpersistence <> 't' AND pg_class.oid >= 16384 AND pubupdate IS NOT TRUE
     AND nspname <> 'information_schema') AS found(kind, name) GROUP BY kind
UNION ALL SELECT 'large objects', 0, '{{}}' WHERE EXISTS (SELECT FROM pg_largeobject_metadata)
"""
"""The column `prqual`, a row filter, exists from version 15 on."""


async def unfollowed(source: psycopg.AsyncConnection, id: str) -> tuple[str, ...]:
    """Return one phrase for each kind, such as "the tables public.a, public.b"."""
    rows = await (await source.execute(_UNFOLLOWED, [id])).fetchall()
    return tuple(sorted(_phrase(*each) for each in rows))


def _phrase(kind: str, count: int, names: list[str]) -> str:
    more = f" and {count - len(names)} more" if count > len(names) else ""
    return f"{kind}{'s' * (count > 1)} {', '.join(names)}{more}".rstrip()
