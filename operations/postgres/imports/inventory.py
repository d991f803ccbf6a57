"""The inventory of a PostgreSQL source: what an import carries, and what it can only name."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from cluster.imports import ID_PREFIX
from operations.importing.findings import Handling, Item
from operations.postgres.extensions import Session
from operations.postgres.imports.catalogs import CLASSIFIED, OBJECTS
from operations.postgres.imports.relations import CRON_JOBS, relations_of

_CARRIED: Final = " UNION ALL ".join(
    [
        *(
            f"""SELECT '{kind}', count(*) FROM {catalog} AS it WHERE oid >= 16384 AND NOT EXISTS (
                  SELECT FROM pg_depend WHERE (classid, objid) = (it.tableoid, it.oid) AND deptype IN ('e', 'i'))"""
            + {
                "pg_namespace": " AND nspname !~ '^pg_'",
                "pg_publication": f" AND NOT starts_with(pubname, '{ID_PREFIX}')",
            }.get(catalog, "")
            for catalog, kind in OBJECTS.items()
        ),
        "SELECT 'role', count(*) FROM pg_roles WHERE rolname !~ '^pg_'",
        "SELECT 'large object', count(*) FROM pg_largeobject_metadata",
    ]
)

_CATALOGS: Final = "SELECT relname FROM pg_class WHERE relnamespace = 11 AND relkind = 'r' AND oid < 16384"

_THIS_DATABASE: Final = "(SELECT oid FROM pg_database WHERE datname = current_database())"


class _Omission(NamedTuple):
    """A kind of item that the cluster does not get as it is, and the query for the names of such items."""

    kind: str
    query: str
    advice: str


_OMISSIONS: Final = (
    _Omission(
        "password of",
        "SELECT rolname FROM pg_roles WHERE rolcanlogin",
        "passwords are not copied; set them in the cluster with ALTER ROLE",
    ),
    _Omission(
        "database",
        "SELECT datname FROM pg_database WHERE NOT datistemplate"
        " AND datname NOT IN (current_database(), 'postgres', 'rdsadmin')",
        "an import copies one database; import each of these into a cluster of its own",
    ),
    _Omission(
        "tablespace",
        "SELECT spcname FROM pg_tablespace WHERE oid >= 16384",
        "its tables and indexes are in the cluster's default tablespace; remove it from your scripts",
    ),
    _Omission(
        "subscription",
        f"SELECT subname FROM pg_subscription WHERE subdbid = {_THIS_DATABASE}",
        "disable it at the source before the cut-over, and create it in the cluster afterwards",
    ),
    _Omission(
        "replication origin",
        "SELECT roname FROM pg_replication_origin WHERE roname !~ '^pg_'",
        "create it in the cluster, and advance it to its position at the source",
    ),
    _Omission(
        "replication slot",
        "SELECT slot_name FROM pg_replication_slots WHERE database = current_database()"
        f" AND NOT starts_with(slot_name, '{ID_PREFIX}')",
        "let its consumer read to the end at the source, and create it in the cluster after the cut-over",
    ),
    _Omission(
        "subscribers of the publication",
        f"SELECT pubname FROM pg_publication WHERE NOT starts_with(pubname, '{ID_PREFIX}')",
        "the publication is copied; give the cluster wal_level=logical, and subscribe to it after the cut-over",
    ),
    _Omission(
        "security label of",
        "SELECT pg_describe_object(classoid, objoid, 0) FROM pg_shseclabel",
        "load its provider in the cluster, and set it with SECURITY LABEL",
    ),
    _Omission(
        "invalid index",
        "SELECT indexrelid::regclass FROM pg_index JOIN pg_class ON oid = indexrelid"
        " WHERE NOT indisvalid AND relkind = 'i'",
        "no query uses it; drop it at the source, or rebuild it there and create it in the cluster",
    ),
    _Omission(
        "options of the user mapping",
        "SELECT usename || ' on ' || srvname FROM pg_user_mappings WHERE umoptions IS NULL"
        " AND NOT current_setting('is_superuser')::bool",
        "the import's user cannot read them; set them in the cluster with ALTER USER MAPPING after the cut-over",
    ),
    _Omission(
        "owner of the extension",
        "SELECT extname FROM pg_extension JOIN pg_roles ON pg_roles.oid = extowner WHERE NOT rolsuper",
        "the cluster's superuser owns it; run ALTER EXTENSION and DROP EXTENSION as that role",
    ),
    _Omission(
        "object in a system schema",
        """SELECT pg_describe_object(class, id, 0) FROM (
             SELECT tableoid, oid, relnamespace FROM pg_class UNION ALL SELECT tableoid, oid, pronamespace FROM pg_proc
             UNION ALL SELECT tableoid, oid, typnamespace FROM pg_type
             UNION ALL SELECT tableoid, oid, oprnamespace FROM pg_operator
             UNION ALL SELECT tableoid, oid, collnamespace FROM pg_collation
             UNION ALL SELECT tableoid, oid, cfgnamespace FROM pg_ts_config
             UNION ALL SELECT tableoid, oid, dictnamespace FROM pg_ts_dict) AS found(class, id, schema)
            WHERE id >= 16384 AND schema IN (11, to_regnamespace('information_schema'))
              AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid) = (class, id) AND deptype IN ('e', 'i'))""",
        "pg_dump omits it; create it in the cluster if you need it",
    ),
    _Omission(
        "pg_cron jobs in the database",
        "SELECT setting FROM pg_settings WHERE name = 'cron.database_name' AND setting <> current_database()",
        "they keep running at the source; unschedule them there, and schedule them in the cluster after the cut-over",
    ),
)

_NAMES: Final = " UNION ALL ".join(
    f"SELECT {index}, name::text FROM ({each.query}) AS found(name)" for index, each in enumerate(_OMISSIONS)
)


def unclassified_catalogs(session: Session) -> list[str]:
    return sorted({name for (name,) in session.execute(_CATALOGS)} - CLASSIFIED)


def inventory_of(session: Session) -> Iterator[Item]:
    yield from (Item(kind, str(count)) for kind, count in session.execute(_CARRIED) if count)
    for index, name in sorted(session.execute(_NAMES)):
        yield Item(_OMISSIONS[index].kind, name, Handling.NAMED, _OMISSIONS[index].advice)
    for name in unclassified_catalogs(session):
        yield Item(
            "catalog", name, Handling.NAMED, "Sixfold does not know it; check whether you need its contents"
        )
    yield from _data_of_extensions(session)


def _data_of_extensions(session: Session) -> Iterator[Item]:
    for each in relations_of(session, of_extensions_only=True).values():
        if not each.is_readable:
            advice = "the import's user cannot read all of it; import as a role that can, or copy it yourself"
            yield Item("data of an extension in", each.name, Handling.NAMED, advice)
        elif each.name == CRON_JOBS:
            for (id,) in session.execute(f"SELECT jobid FROM {CRON_JOBS} WHERE active ORDER BY 1"):
                advice = (
                    "it runs at the source, and is inactive in the cluster. After the cut-over, run"
                    " cron.alter_job(ID, active := false) at the source, and then the same with true in the cluster"
                )
                yield Item("pg_cron job", str(id), Handling.NAMED, advice)
