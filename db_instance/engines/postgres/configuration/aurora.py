"""What Aurora's defaults add to PostgreSQL: roles, their privileges, `aurora_version()` and a preloaded library.

Pure. All statements are idempotent, and fit on one line for single-user mode.
"""

from collections.abc import Mapping
from typing import Final

from db_instance.engines.postgres.configuration.access import TOKEN_ROLE
from db_instance.engines.postgres.configuration.admin import ADMIN_ROLE, PREDEFINED_ROLES

DEFAULTS: Final[Mapping[str, str]] = {"shared_preload_libraries": "pg_stat_statements"}

EXTENSIONS: Final = (
    "address_standardizer",
    "autoinc",
    "dblink",
    "hypopg",
    "insert_username",
    "intagg",
    "moddatetime",
    "pg_cron",
    "pg_partman",
    "pgaudit",
    "postgis",
    "postgis_raster",
    "postgis_topology",
    "postgres_fdw",
    "refint",
)
"""The master user may also create these, if they are installed."""

GRANTS_OF_EXTENSIONS: Final[Mapping[str, str]] = {
    "dblink": "USAGE ON FOREIGN DATA WRAPPER dblink_fdw",
    "pg_cron": "USAGE ON SCHEMA cron",
    "pg_stat_statements": "EXECUTE ON FUNCTION pg_stat_statements_reset",
    "postgres_fdw": "USAGE ON FOREIGN DATA WRAPPER postgres_fdw",
}
"""The privileges that ADMIN_ROLE gets at the end of an extension's script."""

_REPLICATION_ROLE: Final = "rds_replication"
_HAS_ATTRIBUTE: Final = "sixfold_replication_granted"
"""The members of this role have got the attribute REPLICATION through _REPLICATION_ROLE, and lose it with that role."""

_SETTABLE: Final = (
    "^(log_|track_|(session_replication_role|deadlock_timeout|temp_file_limit|lc_messages|compute_query_id)$)"
)
_SETTABLE_OF_LIBRARIES: Final = (
    "auto_explain.log_analyze, auto_explain.log_min_duration, auto_explain.log_nested_statements, pgaudit.log,"
    " pg_stat_statements.track, pg_stat_statements.track_utility"
)
_FUNCTIONS: Final = "^pg_(stat_reset|replication_origin_|switch_wal$|create_restore_point$)"


def _one_line(statements: str) -> str:
    return " ".join(statements.split())


ROLES: Final = _one_line(f"""
DO $$ DECLARE target text; BEGIN
  FOREACH target IN ARRAY ARRAY['{ADMIN_ROLE}', '{_REPLICATION_ROLE}', 'rds_password', '{TOKEN_ROLE}', '{_HAS_ATTRIBUTE}'] LOOP
    IF to_regrole(target) IS NULL THEN EXECUTE format('CREATE ROLE %I', target); END IF;
  END LOOP;
  FOR target IN SELECT rolname FROM pg_roles
                 WHERE rolname = ANY (ARRAY{[*PREDEFINED_ROLES, _REPLICATION_ROLE, "rds_password"]}) LOOP
    EXECUTE format('GRANT %I TO {ADMIN_ROLE} WITH ADMIN OPTION', target);
  END LOOP;
  FOR target IN SELECT name FROM pg_settings WHERE context = 'superuser' AND name ~ '{_SETTABLE}' LOOP
    EXECUTE format('GRANT SET ON PARAMETER %I TO {ADMIN_ROLE} WITH GRANT OPTION', target);
  END LOOP;
  GRANT SET ON PARAMETER {_SETTABLE_OF_LIBRARIES} TO {ADMIN_ROLE} WITH GRANT OPTION;
END $$
""")
"""Creates the roles, which all databases share. The privileges depend on the server's version."""

VERSION_FUNCTION: Final = _one_line("""
SET allow_system_table_mods = on;

CREATE OR REPLACE FUNCTION pg_catalog.aurora_version() RETURNS text LANGUAGE sql STABLE AS $$
  SELECT pg_catalog.format('%s.%s.0', number / 10000, number % 10000)
    FROM pg_catalog.int4(pg_catalog.current_setting('server_version_num')) AS number $$;

UPDATE pg_catalog.pg_proc SET proacl = NULL WHERE oid = 'pg_catalog.aurora_version'::regproc AND proacl IS NOT NULL
""")

OBJECTS: Final = _one_line(f"""
{VERSION_FUNCTION};

DO $$ DECLARE target regprocedure; BEGIN
  FOR target IN SELECT oid FROM pg_proc
                 WHERE pronamespace = 'pg_catalog'::regnamespace AND proacl IS NOT NULL AND proname ~ '{_FUNCTIONS}' LOOP
    EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO {ADMIN_ROLE} WITH GRANT OPTION', target);
    UPDATE pg_init_privs SET initprivs = initprivs || makeaclitem('{ADMIN_ROLE}'::regrole, 10, 'EXECUTE', true)
     WHERE classoid = 'pg_proc'::regclass AND objoid = target AND cardinality(initprivs) = 1;
  END LOOP;
END $$
""")
"""Creates the objects of one database. pg_dump leaves out the privileges that are in pg_init_privs."""

_REPLICATION_CHANGES: Final = f"""
  FROM pg_authid AS role,
       pg_has_role(role.oid, to_regrole('{_REPLICATION_ROLE}'), 'USAGE') AS is_member,
       LATERAL (SELECT count(*) > 0 AS was_granted FROM pg_auth_members
                 WHERE roleid = to_regrole('{_HAS_ATTRIBUTE}') AND member = role.oid) AS earlier
 WHERE NOT rolsuper AND CASE WHEN is_member THEN rolcanlogin AND NOT rolreplication ELSE was_granted END
"""

NEEDS_REPLICATION_CHANGES: Final = f"(NOT pg_is_in_recovery() AND EXISTS (SELECT {_REPLICATION_CHANGES}))"

CHANGE_REPLICATION: Final = f"""
DO $$ DECLARE found record; BEGIN
  FOR found IN SELECT rolname, is_member {_REPLICATION_CHANGES} LOOP
    EXECUTE format(CASE WHEN found.is_member THEN 'ALTER ROLE %1$I REPLICATION; GRANT {_HAS_ATTRIBUTE} TO %1$I'
                        ELSE 'ALTER ROLE %1$I NOREPLICATION; REVOKE {_HAS_ATTRIBUTE} FROM %1$I' END, found.rolname);
  END LOOP;
END $$
"""
"""Gives the attribute REPLICATION to the members of rds_replication, because roles do not inherit attributes."""


def grant_in_script(extension: str) -> str:
    """Return the statement to append to the extension's script."""
    grant = f"GRANT {GRANTS_OF_EXTENSIONS[extension]} TO {ADMIN_ROLE} WITH GRANT OPTION"
    return f"\nDO $$ BEGIN IF to_regrole('{ADMIN_ROLE}') IS NOT NULL THEN {grant}; END IF; END $$;\n"
