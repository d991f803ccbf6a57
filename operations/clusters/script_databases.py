"""The commands with which a script chooses its database.

`--database` becomes the first command of the stored script, so it applies to every reset, whichever release runs that.
"""

import re
from typing import Final
from urllib.parse import quote, unquote

from cluster.engine import EngineName
from cluster.engines.mysql_names import quote_name
from operations.postgres.script_parts import PartKind, Script

_HEADER: Final = re.compile(r"(?:USE|\\connect) .*? /\* --database (\S+) \*/")
_CONNECT: Final = re.compile(
    r"""\\c(?:onnect)?\s+(?:-reuse-previous=on\s+)?(?:"((?:[^"]|"")+)"|'([^'"\\]+)'|(\w[\w.$-]*));*\s*(?:\\\\)?"""
)
_NAME: Final = rb'((?:"[^"]*")+|[^\s;(]+)'
_REMOVES: Final = re.compile(
    rb"drop\s+database\s+(?:if\s+exists\s+)?%b|alter\s+database\s+%b\s+(?:rename|set\s+tablespace)\b"
    % (_NAME, _NAME)
)


def with_database(engine: EngineName, database: str, script: str) -> str:
    """Return a script that begins in this database; in the default one if the name is empty."""
    if not database:
        return script
    mark = f"/* --database {quote(database, safe='')} */"
    if engine is EngineName.MYSQL:
        return f"USE {quote_name(database)}; {mark}\n{script}"
    quoted = re.sub(r"['\\]", r"\\\g<0>", database).replace('"', '""')
    return rf"""\connect -reuse-previous=on "dbname='{quoted}'" \\ {mark} {script}"""


def split_database(engine: EngineName, script: str) -> tuple[str, str]:
    """Return the database and the script that `with_database` has joined."""
    database = unquote(found[1]) if (found := _HEADER.match(script)) else ""
    header = with_database(engine, database, "")
    return (database, script.removeprefix(header)) if script.startswith(header) else ("", script)


def replaces_database(engine: EngineName, script: str, database: str) -> bool:
    """Return True if the script's first session drops or renames the database, which PostgreSQL refuses within it."""
    for part in Script([script.encode()]).parts() if engine is EngineName.POSTGRES else ():
        if part.kind is PartKind.COMMAND and re.match(rb"\\c(onnect)?\b", part.text):
            break
        if found := _REMOVES.match(part.code):
            name = part.text[slice(*found.span(1 if found[1] else 2))].decode()
            if database == (name[1:-1].replace('""', '"') if name.startswith('"') else name.lower()):
                return True
    return False


def connect_target(command: str) -> str:
    r"""Return the database of psql's `\connect`; empty for any other command, or one that names a user or a server."""
    if not (found := _CONNECT.fullmatch(command)):
        return ""
    name = (found[1] or found[2] or found[3]).replace('""', '"')
    if only_name := re.fullmatch(r"dbname='((?:[^'\\]|\\.)+)'", name):
        return re.sub(r"\\(.)", r"\1", only_name[1])
    return "" if "=" in name or "://" in name else name
