"""Warns about a CREATE DATABASE that asks for byte order, and gets ICU's order from its template."""

import re
from collections.abc import Iterator
from typing import Final

from cluster.engine import EngineName, Login
from operations.postgres.script_parts import Part

_CREATE: Final = re.compile(rb'create\s+database\s*("[^"]*"|[^\s;]+)')
_LOCALE: Final = re.compile(rb"\b(?:lc_collate|locale)\b")
_BY_BYTES: Final = re.compile(rb"""\s*=?\s*['"]?(?:C|POSIX)\b""", re.I)
_CHOOSES_ICU: Final = re.compile(rb"\b(?:icu_locale|icu_rules|locale_provider)\b")


def asks_for_byte_order(part: Part) -> bytes | None:
    """Return the name of the database, if the statement creates one with the locale C and no provider."""
    found = _CREATE.match(part.code)
    if not found or _CHOOSES_ICU.search(part.code, found.end()):
        return None
    if not any(_BY_BYTES.match(part.text, each.end()) for each in _LOCALE.finditer(part.code, found.end())):
        return None
    name = part.text[slice(*found.span(1))]
    return name[1:-1].replace(b'""', b'"') if name.startswith(b'"') else name.lower()


def byte_order_warnings(address: str, login: Login, databases: list[bytes]) -> Iterator[str]:
    """Yield a warning for each of these databases that sorts with ICU."""
    if not databases:
        return
    import psycopg  # slow to import, and rarely needed

    from operations.history.engine import Server
    from operations.postgres.connections import connect

    names = [each.decode(errors="replace") for each in databases]
    try:
        with connect(Server(EngineName.POSTGRES, address, login)) as connection:
            query = (
                "SELECT datname FROM pg_catalog.pg_database WHERE datlocprovider = 'i' AND datname = ANY (%s)"
            )
            names = [name for (name,) in connection.execute(query, [names])]
            verb = "sorts"
    except psycopg.Error:
        verb = "may sort"
    for name in names:
        yield (
            f"the database {name} {verb} with ICU, not by bytes, because it inherits the locale provider of its"
            " template. Create it with TEMPLATE template0 LOCALE_PROVIDER libc LOCALE 'C'"
        )
