"""Shell scripts and SQL that prepare PostgreSQL to serve clients on a copy of a volume. Pure.

A clone is an independent server, so it gives up everything that its source still uses: replication slots,
subscriptions, synchronous standbys, the WAL archive, foreign servers and the jobs of pg_cron.

After a backtrack, PostgreSQL needs a WAL timeline that its cluster has never used. Otherwise a reader, or a restore
from a WAL archive, could follow the abandoned WAL without noticing. PostgreSQL chooses the number itself: the first
one above its current timeline that has no history file. So every used number gets an empty history file until
PostgreSQL has chosen.

A backtrack also deletes replication slots, because their consumers have seen changes that are now undone, and would
skip the same amount of new ones. It disables subscriptions, because their publishers do not send the undone changes
again.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from db_instance.engines.engine import DisabledLink
from db_instance.engines.postgres.configuration.settings import FULL_PAGES_FILE

DELETE_EMPTY_HISTORY: Final = "find pg_wal -name '*.history' -empty -delete"

DELETE_SLOTS: Final = "rm -rf pg_replslot/*"

_OF_SOURCE: Final = (
    "archive_",
    "recovery_end_command",
    "synchronous_standby_names",
    "synchronized_standby_slots",
    "primary_slot_name",
    "cron.use_background_workers",
)
"""The name prefixes of the settings that a clone does not inherit."""

LEAVE_SOURCE: Final = (
    f"{DELETE_EMPTY_HISTORY} && {DELETE_SLOTS} && rm -f ../{FULL_PAGES_FILE} && "
    # Release 0.1.0 leaves the empty path behind if a clone fails.
    f"sed -i -E \"/^({'|'.join(_OF_SOURCE)}|dynamic_library_path = ''$)/Id\" postgresql.auto.conf"
)
"""The script that runs before the first start of a clone."""

WITHOUT_CRON: Final = {"cron.database_name": "none until this copy has disabled its jobs"}
"""Settings for the first start of a copy. Before version 1.6, pg_cron has no setting that suspends its jobs."""

CRON_IS_LOADED: Final = "SELECT 1 FROM pg_show_all_settings() WHERE name = 'cron.database_name'"

RAW_SESSION: Final = "SET session_replication_role = replica; SET client_encoding = 'SQL_ASCII'"
"""With these settings, triggers do not fire, and a name in another database's encoding causes no error."""

DATABASES: Final = "SELECT datname FROM pg_database WHERE oid <> 4 AND datconnlimit <> -2 ORDER BY 1"
"""Lists all databases except template0 and those that are half dropped."""


class LinkKind(NamedTuple):
    """One kind of object that reaches other servers, and the SQL that disables all objects of that kind."""

    kind: str
    find: str
    """A query for each object's name, its database, and the statement that re-enables it."""
    disable: str
    advice: str = ""


_SUBSCRIPTIONS: Final = """
SELECT subname, datname, '' FROM pg_subscription JOIN pg_database ON pg_database.oid = subdbid
 WHERE subenabled OR subslotname IS NOT NULL ORDER BY 2, 1
"""

SUBSCRIPTIONS_OF_COPY: Final = LinkKind(
    "subscription",
    _SUBSCRIPTIONS,
    # Without the slot's name, DROP SUBSCRIPTION does not drop the slot of the source.
    "UPDATE pg_subscription SET subenabled = false, subslotname = NULL",
    "Its slot belongs to the source. To replicate again, drop it, empty its tables, and create it with another slot_name.",
)

SUBSCRIPTIONS_WITH_GAP: Final = LinkKind(
    "subscription",
    _SUBSCRIPTIONS,
    "UPDATE pg_subscription SET subenabled = false",
    "ALTER SUBSCRIPTION ... ENABLE would skip the rows that this cluster no longer has."
    " To replicate again, drop it, empty its tables, and create it again.",
)

_NO_SERVICE: Final = "disabled_in_this_copy"

_USES_LIBPQ: Final = f"""srvfdw IN (
  SELECT wrapper.oid FROM pg_foreign_data_wrapper AS wrapper JOIN pg_proc ON pg_proc.oid IN (fdwhandler, fdwvalidator)
   WHERE probin ~ '(postgres_fdw|dblink)$') AND NOT coalesce('service={_NO_SERVICE}' = ANY(srvoptions), false)"""

HAS_FOREIGN_SERVERS: Final = "SELECT srvname FROM pg_foreign_server LIMIT 1"
"""Most databases have none, and planning the next query reads many catalog pages."""

FOREIGN_SERVERS: Final = LinkKind(
    "foreign server",
    f"""SELECT srvname, current_database(), format('ALTER SERVER %I OPTIONS (%s)', srvname, coalesce(
          (SELECT format('SET service %L', option_value) FROM pg_options_to_table(srvoptions)
            WHERE option_name = 'service'), 'DROP service'))
          FROM pg_foreign_server WHERE {_USES_LIBPQ} ORDER BY 1""",
    # libpq refuses to connect with a service that it does not know, so all other options can stay.
    f"""UPDATE pg_foreign_server SET srvoptions = ARRAY(
          SELECT each FROM unnest(srvoptions) AS each WHERE each NOT LIKE 'service=%') || 'service={_NO_SERVICE}'::text
         WHERE {_USES_LIBPQ}""",
)

HAS_CRON: Final = """
SELECT extname FROM pg_extension, pg_attribute
 WHERE extname = 'pg_cron' AND attrelid = to_regclass('cron.job') AND attname = 'active'
"""

CRON_JOBS: Final = LinkKind(
    "pg_cron job",
    """SELECT concat(jobid, ' (' || (to_jsonb(job) ->> 'jobname') || ')'), current_database(),
              'UPDATE cron.job SET active = true WHERE jobid = ' || jobid
         FROM cron.job WHERE active ORDER BY jobid""",
    "UPDATE cron.job SET active = false WHERE active",
)

HAS_S3: Final = "SELECT extname FROM pg_extension WHERE extname = 'aws_s3'"

S3_ACCESS: Final = DisabledLink(
    "S3 access of",
    "aws_s3",
    advice="A copy does not inherit it. `sixfold extensions s3` shows and sets the copy's own.",
)

SUBSCRIBERS: Final = "SELECT pid FROM pg_stat_subscription WHERE pid IS NOT NULL"


def inherited(chosen: Mapping[str, str]) -> dict[str, str]:
    """Return the settings of --set that also apply to a clone."""
    return {name: value for name, value in chosen.items() if not name.lower().startswith(_OF_SOURCE)}


def settings_of_source(chosen: Mapping[str, str], altered: str) -> list[DisabledLink]:
    """List the settings of --set and ALTER SYSTEM that a clone gives up, without their values, which may contain
    secrets."""
    names = {name.lower() for name in (*chosen, *re.findall(r"^(\S+) = ", altered, re.MULTILINE))}
    advice = "To use it, give it a value of this cluster's own with ALTER SYSTEM."
    return [
        DisabledLink("setting", name, advice=advice) for name in sorted(names) if name.startswith(_OF_SOURCE)
    ]


def deleted_slot(name: str) -> DisabledLink:
    advice = "The slot is deleted. Its consumer needs a new slot and a new copy of the data."
    return DisabledLink("replication slot", name, advice=advice)


def unchecked(database: str) -> DisabledLink:
    advice = (
        "It refuses connections, so its foreign servers and jobs are unchanged. Check them before you use it."
    )
    return DisabledLink("unchecked database", database, advice=advice)


def unsafe_recovery(warning: str) -> DisabledLink:
    return DisabledLink("unsafe recovery", warning)


def take_timelines(present: int, used: int) -> str:
    """Return a script after which the next promotion from the timeline `present` chooses the timeline `used` + 1."""
    names = f"seq {present + 1} {used} | xargs -r printf 'pg_wal/%08X.history\\n'"  # too many for one command line
    return f"{DELETE_SLOTS} && umask 022 && {names} | xargs touch pg_wal"
