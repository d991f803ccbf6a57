"""Finds the objects that survive a major upgrade, but then behave differently, according to the release notes."""

from typing import Final, NamedTuple

from db_instance.engines.postgres.sessions import Sessions
from db_instance.engines.postgres.upgrade.collation import (
    CASE_FOLDING_INDEXES,
    CASE_FOLDING_MAJOR,
    FOLDS_DIFFERENTLY,
)
from db_instance.engines.postgres.upgrade.obstacles import Check, run_checks


class _Change(NamedTuple):
    """An incompatibility, and the major version that introduces it."""

    major: int
    check: Check


_UNQUALIFIED: Final = """
SELECT DISTINCT current_database() || '.' || p.oid::regprocedure FROM pg_proc p
JOIN pg_language l ON l.oid = prolang JOIN pg_depend ON (refclassid, refobjid) = (p.tableoid, p.oid)
LEFT JOIN pg_rewrite r ON (r.tableoid, r.oid) = (classid, objid)
JOIN pg_class c ON c.oid = coalesce(ev_class, CASE classid WHEN 'pg_class'::regclass THEN objid END)
WHERE relkind IN ('i', 'm') AND lanname NOT IN ('c', 'internal') AND prosqlbody IS NULL
    AND NOT EXISTS (SELECT FROM unnest(proconfig) setting WHERE starts_with(setting, 'search_path='))
"""
_STORED_LEXEMES: Final = f"""
SELECT format('%s.%s.%I', current_database(), attrelid::regclass, attname)
FROM pg_attribute JOIN pg_class c ON c.oid = attrelid JOIN pg_type t ON t.oid = atttypid
WHERE relkind IN ('r', 'm', 'p') AND NOT relispartition AND {FOLDS_DIFFERENTLY}
    AND ARRAY[t.oid, typbasetype, typelem] && ARRAY['tsvector'::regtype, 'tsquery'::regtype]::oid[]
"""

_CHANGES: Final = (
    _Change(
        16,
        Check(
            "SELECT rolname FROM pg_roles WHERE rolcreaterole AND NOT rolsuper",
            "From version 16 on, the roles {} can change only roles for which they have ADMIN OPTION: grant it where"
            " they need it.",
        ),
    ),
    _Change(
        17,
        Check(
            _UNQUALIFIED,
            "From version 17 on, indexes and materialized views call the functions {} without your search path. If"
            " one uses unqualified names, run ALTER FUNCTION ... SET search_path.",
        ),
    ),
    _Change(
        CASE_FOLDING_MAJOR,
        Check(
            f"SELECT current_database() || '.' || indexrelid::regclass FROM ({CASE_FOLDING_INDEXES}) it",
            "Version 18 folds the case of some letters differently. After the upgrade, queries cannot use the indexes"
            " {} until you run `sixfold extensions reindex`.",
        ),
    ),
    _Change(
        CASE_FOLDING_MAJOR,
        Check(
            _STORED_LEXEMES,
            "In version 18, searches may miss words with letters such as İ and Σ in the columns {}: compute their"
            " values again after the upgrade.",
        ),
    ),
)


async def upgrade_warnings(sessions: Sessions, old_major: int, new_major: int) -> list[str]:
    """Return a warning for each change that affects the cluster, with what to do. Raises EngineError."""
    checks = [each.check for each in _CHANGES if old_major < each.major <= new_major]
    return await run_checks(sessions, checks) if checks else []
