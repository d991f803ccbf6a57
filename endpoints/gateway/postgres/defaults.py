"""Keeps the values that a session has from ALTER ROLE and ALTER DATABASE when it logs in at the next server. Pure.

PostgreSQL applies those defaults only at a login, so an open session never gets another search_path or time zone
from them.
"""

import json
import sys
from typing import Final, NamedTuple

from endpoints.gateway.postgres.messages import SYNC, run
from endpoints.gateway.postgres.queries import CLEAN_UP, OWN, InternalQuery, set_config

_READ: Final = b"""
WITH listed AS (SELECT name, setting, source FROM pg_catalog.pg_show_all_settings() WHERE context = 'user'),
custom AS (
  SELECT name, pg_catalog.current_setting(name, true) AS setting
    FROM (SELECT pg_catalog.lower(pg_catalog.split_part(pg_catalog.unnest(setconfig), '=', 1))
            FROM pg_catalog.pg_db_role_setting
          UNION SELECT pg_catalog.unnest(pg_catalog.string_to_array($1, ','))) AS found (name)
   WHERE name LIKE '%.%' AND 'NO_SHOW_ALL' = ANY (pg_catalog.pg_settings_get_flags(name)))
SELECT pg_catalog.encode(pg_catalog.convert_to(pg_catalog.json_build_array(
  (SELECT pg_catalog.json_object_agg(name, setting)::pg_catalog.text FROM listed),
  ARRAY(SELECT name FROM listed WHERE source IN ('global', 'database', 'user', 'database user')),
  (SELECT pg_catalog.json_object_agg(name, setting) FROM custom))::pg_catalog.text, 'UTF8'), 'hex')
"""
_WRITE_BLOCK: Final = "default_transaction_read_only"
"""Before a cut-over, one sets this and terminates all sessions. That misses those without a server connection."""


class Defaults(NamedTuple):
    """A session's values of the settings that may have such a default."""

    listed: str = ""
    """All that any user may change, as JSON. Sessions with the same values share the string."""
    applied: tuple[str, ...] = ()
    """Those of them that the login has set."""
    custom: tuple[tuple[str, str], ...] = ()


def defaults_query(earlier: Defaults) -> InternalQuery:
    names = ",".join(name for name, _ in earlier.custom if name.isascii())
    return InternalQuery(run(OWN, _READ, names.encode()) + CLEAN_UP, 2)


def defaults_of(answer: bytes) -> Defaults:
    listed, applied, custom = json.loads(bytes.fromhex(answer.decode()))
    return Defaults(sys.intern(listed), tuple(applied), tuple((custom or {}).items()))


def keeping_query(old: Defaults, new: Defaults) -> InternalQuery | None:
    """Build the query that gives a new login the old values. None if it has them."""
    before, now = (json.loads(each.listed) | dict(each.custom) for each in (old, new))
    names = {*old.applied, *new.applied} & before.keys() & now.keys() | dict(old.custom).keys()
    changed = sorted(it for it in names - {_WRITE_BLOCK} if before[it] != now.get(it))
    steps = b"".join(set_config(name, before[name]) for name in changed)
    return InternalQuery(steps + SYNC, 1) if steps else None
