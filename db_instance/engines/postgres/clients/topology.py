"""The objects that AWS's drivers expect in Aurora PostgreSQL: two functions, and a row in pg_settings.

They are in pg_catalog of every database, including the templates, so new databases have them and dumps do not. The
functions read settings that each instance writes for its own server.
"""

import json
from contextlib import suppress
from ipaddress import IPv4Address
from typing import Final

from psycopg.sql import SQL, Identifier

from cluster.settings.parameters import Sibling
from db_instance.engines.engine import DesiredParameters
from db_instance.engines.postgres import fault_queries
from db_instance.engines.postgres.clients.session_state import SESSION_FUNCTIONS
from db_instance.engines.postgres.configuration import aurora
from db_instance.engines.postgres.sessions import Sessions, has_rows
from runtime.network.endpoint_network import published

INSTALLED: Final = "aurora-functions"
"""A file in the data directory with the edition of the objects that all databases have."""
EDITION: Final = "3"
"""Edition 2 lacks the functions of fault_queries.py, and edition 1 also those of session_state.py."""

_OBJECTS: Final = """
SET allow_system_table_mods = on;

CREATE OR REPLACE FUNCTION pg_catalog.aurora_db_instance_identifier() RETURNS text LANGUAGE sql STABLE
  AS $$ SELECT pg_catalog.current_setting('sixfold.host', true) $$;

CREATE OR REPLACE FUNCTION pg_catalog.aurora_replica_status() RETURNS TABLE (
    server_id text, session_id text, replica_lag_in_msec float4, cpu float4, last_update_timestamp timestamptz,
    is_current boolean, instance_name text)
  LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  SELECT host,
         CASE WHEN name = current_setting('sixfold.writer') THEN 'MASTER_SESSION_ID' ELSE name END,
         (SELECT max(coalesce(1000 * extract(epoch FROM replay_lag), 0))::float4 FROM pg_stat_replication
           WHERE application_name = name),
         0::float4, now(), host = current_setting('sixfold.host'), name
    FROM json_each_text(current_setting('sixfold.instances', true)::json) AS instances (name, host) $$;

UPDATE pg_catalog.pg_proc SET proacl = NULL
 WHERE oid IN ('pg_catalog.aurora_db_instance_identifier'::regproc, 'pg_catalog.aurora_replica_status'::regproc)
   AND proacl IS NOT NULL;

CREATE OR REPLACE VIEW pg_catalog.pg_settings AS
  SELECT * FROM pg_catalog.pg_show_all_settings() UNION ALL
  SELECT 'rds.extensions', 'aurora_stat_utils', NULL, 'Customized Options', 'Lets the drivers of AWS recognise Aurora.',
         NULL, 'internal', 'string', 'default', NULL, NULL, NULL, 'aurora_stat_utils', 'aurora_stat_utils', NULL, NULL, false
"""
"""pg_settings hides settings that no library defines, so the view needs an extra row. The UPDATE undoes users'
default privileges, which pg_dump would write."""

_FOR_DRIVERS: Final = " ".join(_OBJECTS.split())
INSTALL: Final = f"{_FOR_DRIVERS}; {SESSION_FUNCTIONS}"
"""All statements on one line, for single-user mode."""

_LOW_IMPACT: Final = "SET lock_timeout = '200ms'; SET session_replication_role = replica"
"""With these settings, clients do not queue behind this session, and users' event triggers do not fire."""


def topology_settings(desired: DesiredParameters) -> dict[str, str]:
    hosts = {name: published(host) for name, host in desired.siblings}
    return {
        "rds.extensions": "aurora_stat_utils",
        "sixfold.host": hosts.get(desired.own, ""),
        "sixfold.writer": desired.writer,
        "sixfold.instances": json.dumps(hosts),
    }


def as_next_writer(desired: DesiredParameters) -> DesiredParameters:
    """Return the topology that a reader shows to searching drivers (driver_sessions.py) before it restarts as the
    writer.

    It also lists the reader's address as a single number. The wrapper takes that for a new host, and so opens a new
    session.
    """
    siblings = desired.siblings
    with suppress(ValueError, KeyError):
        siblings += (
            Sibling(f"{desired.own} again", str(int(IPv4Address(published(dict(siblings)[desired.own]))))),
        )
    return desired._replace(writer=desired.own, siblings=siblings)


async def install_everywhere(sessions: Sessions, *, aurora_defaults: bool) -> None:
    """Install the objects in the databases of an older release, or after pg_upgrade. After an interruption, call
    this again. Raises psycopg.Error."""
    admit = SQL("ALTER DATABASE {} ALLOW_CONNECTIONS {}")
    async with await sessions.connect() as session:
        if aurora_defaults:
            await session.execute(aurora.ROLES)
        if await has_rows(session, "SELECT 1 FROM pg_database WHERE datname = 'template0'"):
            await session.execute(admit.format(Identifier("template0"), True))
            try:
                await _install(sessions, "template0", aurora_defaults)
            finally:
                await session.execute(admit.format(Identifier("template0"), False))
    done: set[str] = set()
    while missing := [name for name in await sessions.databases() if name not in done]:
        for name in missing:
            await _install(sessions, name, aurora_defaults)
        done.update(missing)


async def _install(sessions: Sessions, database: str, aurora_defaults: bool) -> None:
    async with await sessions.connect_to(database) as session:
        if await has_rows(session, "SELECT 1 WHERE to_regproc('pg_catalog.aurora_replica_status') IS NULL"):
            await session.execute(f"{_LOW_IMPACT}; {_FOR_DRIVERS}")
        # Without PL/pgSQL, the sessions of this database cannot move.
        if await has_rows(session, "SELECT 1 FROM pg_language WHERE lanname = 'plpgsql'"):
            await session.execute(f"{_LOW_IMPACT}; SET allow_system_table_mods = on; {SESSION_FUNCTIONS}")
            if aurora_defaults:
                await session.execute(f"{aurora.OBJECTS}; {fault_queries.FUNCTIONS}")
