"""Keeps the scheduled events of an imported MySQL database from running on both sides."""

from collections.abc import Iterable, Iterator
from typing import Any, Final

import pymysql

from cluster.engines.mysql_names import quote_name
from operations.importing.findings import Difference
from operations.mysql.connections import rows_of
from operations.mysql.other_servers import sub_in_code

_EVENTS: Final = """
SELECT event_name, status, definer, character_set_client, collation_connection FROM information_schema.events
 WHERE event_schema = database()
"""
_OF_SYSTEM: Final = (
    "definer IN (SELECT concat(user, '@', host) FROM mysql.global_grants WHERE priv = 'SYSTEM_USER')"
)
"""A replicated ALTER EVENT can give an event one of Sixfold's own accounts. No administrator may then change it."""


def with_disabled_events(dump: Iterable[bytes]) -> Iterator[bytes]:
    for line in dump:
        is_event = line.startswith(b"/*!50106 CREATE*/ ")
        yield sub_in_code(rb" PRESERVE ENABLE ", lambda _: b" PRESERVE DISABLE ", line) if is_event else line


def definer_differences(cluster: "pymysql.Connection[Any]") -> Iterator[Difference]:
    for name, _, definer, *_ in rows_of(cluster, f"{_EVENTS} AND {_OF_SYSTEM}"):
        yield Difference(
            f"definer of event {name}",
            f"{definer} has altered it at the source. That is Sixfold's own account here, so the event stays disabled:"
            " run `sixfold import` again with --restart",
        )


def copy_event_statuses(source: "pymysql.Connection[Any]", cluster: "pymysql.Connection[Any]") -> None:
    """Enable exactly the events that the source has enabled.

    Replication creates events as disabled, and does not tell when one has run for the last time.
    """
    wanted = {
        name: "ENABLE" if status == "ENABLED" else "DISABLE" for name, status, *_ in rows_of(source, _EVENTS)
    }
    for name, status, definer, charset, collation in rows_of(cluster, f"{_EVENTS} AND NOT {_OF_SYSTEM}"):
        if name in wanted and status != f"{wanted[name]}D":
            user, _, host = definer.rpartition("@")
            account = "CURRENT_USER" if user == "root" else f"{quote_name(user)}@{quote_name(host)}"
            statement = f"ALTER DEFINER = {account} EVENT {quote_name(name)} {wanted[name]}"
            # The event takes the session's character set, in which its stored body is then read.
            convert = f"SELECT CONVERT(CONVERT(%s USING {quote_name(charset)}) USING binary)"
            [(encoded,)] = rows_of(cluster, convert, statement)
            rows_of(cluster, "SET character_set_client = %s, collation_connection = %s", charset, collation)
            cluster.query(encoded)
            rows_of(cluster, "SET NAMES utf8mb4")
