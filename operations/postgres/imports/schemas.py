"""Compares the output of pg_dump and pg_dumpall for the two sides of an import, object by object. Pure.

PostgreSQL does not always print an expression as it was given, and versions print the same one differently. So the
import records how the restored definitions are spelled right after the first copy, and the cut-over allows exactly
those pairs of lines.
"""

import hashlib
import re
from collections.abc import Collection, Iterator, Mapping
from difflib import SequenceMatcher
from typing import Final

from cluster.imports import ID_PREFIX
from operations.importing.findings import Difference

Definitions = Mapping[str, list[str]]
"""The lines of each object's definition, by the name of its difference."""

_HEADER: Final = re.compile(r"^--\n-- Name: (.*); Type: (.*); Schema: (.*); Owner: .*\n--\n", re.M)
_TRAILER: Final = "--\n-- PostgreSQL database dump complete"
_BETWEEN_OBJECTS: Final = re.compile(r"\n+(SET default_table_access_method = \"?heap\"?;\n+)?\Z")
_PINNED_PATH: Final = re.compile(rf"^    SET \"?search_path\"? TO .*'{ID_PREFIX}\w+'\n", re.M)

_NOT_OF_DATABASE: Final = re.compile(
    r"SET |SELECT pg_catalog.set_config|CREATE DATABASE |ALTER DATABASE .* SET \"?default_transaction_read_only\b"
)
"""Matches the statements that prepare a session, and those with the locale and with a default that the inventory names."""
_PRELOADS: Final = re.compile(r"ALTER .* SET \"?\w+_preload_libraries\"? TO ")

_NAME: Final = r'"(?:[^"]|"")+"|[^\s";]+'
_STATEMENT: Final = re.compile(r"""^(?:--|\\).*|^(\w(?:[^;'"]|'[^']*'|"[^"]*")*);""", re.M)
_OF_ROLE: Final = re.compile(rf"(?:CREATE|ALTER|COMMENT ON|SECURITY LABEL .*? ON) ROLE ({_NAME})")
_MEMBERSHIP: Final = re.compile(rf"GRANT ({_NAME}) TO ({_NAME})(?: WITH (.*?))?(?: GRANTED BY .*)?", re.S)

_HAS_EXPRESSIONS: Final = (
    "check constraint ",
    "constraint ",
    "default ",
    "domain ",
    "foreign table ",
    "function ",
    "index ",
    "materialized view ",
    "policy ",
    "procedure ",
    "publication table ",
    "rule ",
    "statistics ",
    "table ",
    "trigger ",
    "view ",
)
_HAS_SECRETS: Final = ("user mapping ", "server ")
_CUSTOM_VALUE: Final = re.compile(r'( SET "[^"]*\.[^"]*" TO ).*', re.S)


def schema_definitions(dump: str, own_role: str, *, has_maintain: bool = True) -> Definitions:
    """Parse the output of `pg_dump --schema-only --create`, without what the import itself has added.

    Without `has_maintain`, one side is older than version 17, which gives each table's owner that new privilege.
    """
    found: dict[str, list[str]] = {}
    parts = _HEADER.split(dump.rpartition(_TRAILER)[0])[1:]
    for tag, type, schema, text in zip(*(parts[start::4] for start in range(4)), strict=True):
        lines = _BETWEEN_OBJECTS.sub("", _PINNED_PATH.sub("", text)).lstrip("\n").split("\n")
        if type.startswith("DATABASE"):
            type, lines = "DATABASE", [it for it in _statements(text) if _is_property(it, own_role)]
        elif type.endswith("ACL") and not has_maintain:
            lines = [_without_maintain(it) for it in lines if not re.search(r"\bGRANT MAINTAIN ON TABLE", it)]
        if not (type.startswith("PUBLICATION") and ID_PREFIX in tag):
            found.setdefault(_name(tag, type, schema), []).extend(lines)
    return {name: sorted(lines) if name.startswith("database ") else lines for name, lines in found.items()}


def _statements(script: str) -> list[str]:
    return [each for each in _STATEMENT.findall(script) if each]


def _is_property(statement: str, own_role: str) -> bool:
    is_withheld = _NOT_OF_DATABASE.match(statement) or _PRELOADS.match(statement)
    return not (is_withheld or statement.startswith(f"ALTER ROLE {own_role} IN "))


def _without_maintain(line: str) -> str:
    line = re.sub(
        r"\b(GRANT|REVOKE) ALL ON TABLE",
        r"\1 SELECT,INSERT,REFERENCES,DELETE,TRIGGER,TRUNCATE,UPDATE ON TABLE",
        line,
        count=1,
    )
    return re.sub(r"\bMAINTAIN,(?=UPDATE ON TABLE)|,MAINTAIN(?= ON TABLE)", "", line, count=1)


def _name(tag: str, type: str, schema: str) -> str:
    prefix = "" if schema == "-" else f"{schema}."
    if type in ("ACL", "COMMENT") and (of := re.fullmatch(r"([A-Z]+(?: [A-Z]{2,})*) (.*)", tag)):
        return f"{'privileges' if type == 'ACL' else 'comment'} on {of[1].lower()} {prefix}{of[2]}"
    if type == "DEFAULT ACL":
        return tag.lower().replace("default privileges", "privileges by default") + (
            prefix and f" in {schema}"
        )
    return f"{type.lower()} {prefix}{tag}"


def role_definitions(dump: str, own_role: str, *, has_grant_options: bool) -> Definitions:
    """Parse the output of `pg_dumpall --roles-only`, without the cluster's own superuser.

    Grantors are left out, because each server records its own first superuser. Without `has_grant_options`, one side
    is older than version 16, where a role's INHERIT applies to all of its memberships.
    """
    found: dict[str, list[str]] = {}
    for statement in _statements(dump):
        if of_role := _OF_ROLE.match(statement):
            name = f"role {of_role[1]}"
        elif member := _MEMBERSHIP.fullmatch(statement):
            options = [
                it for it in (member[3] or "").split(", ") if has_grant_options or it == "ADMIN OPTION"
            ]
            name, statement = f"role {member[2]}", " ".join([f"GRANT {member[1]} TO {member[2]}", *options])
        elif statement.startswith("SET ") and "SESSION AUTHORIZATION" not in statement:
            continue
        else:
            name = "privileges on parameters"
        if name != f"role {own_role}" and not _PRELOADS.match(statement):
            found.setdefault(name, []).append(statement.strip())
    return {name: sorted(lines) for name, lines in found.items()}


def spellings(of_source: Definitions, of_copy: Definitions) -> set[str]:
    """Return a hash for each pair of lines in which a definition differs from its restored copy."""
    return {
        _hash(name, *change)
        for name, lines in of_source.items()
        if name in of_copy and name.startswith(_HAS_EXPRESSIONS)
        for change in _changes(lines, of_copy[name])
        if all(change)
    }


def schema_differences(
    of_source: Definitions, of_target: Definitions, spelled: Collection[str]
) -> Iterator[Difference]:
    for name in sorted({*of_source, *of_target}):
        changes = _changes(of_source.get(name, []), of_target.get(name, []))
        lines = [
            _CUSTOM_VALUE.sub(r"\1...", f"{sign} {line}")
            for change in changes
            if _hash(name, *change) not in spelled
            for sign, side in zip("-+", change, strict=True)
            for line in side
        ]
        if lines:
            summary = "the definitions differ (- source, + cluster)"
            if name not in of_source or name not in of_target:
                summary = f"only the {'source' if name in of_source else 'cluster'} has it"
            yield Difference(name, "\n".join([summary, *([] if name.startswith(_HAS_SECRETS) else lines)]))


def _changes(old: list[str], new: list[str]) -> Iterator[tuple[list[str], list[str]]]:
    if old == new:
        return
    for kind, old_start, old_end, new_start, new_end in SequenceMatcher(
        None, old, new, autojunk=False
    ).get_opcodes():
        removed, added = old[old_start:old_end], new[new_start:new_end]
        if kind == "replace" and len(removed) == len(added):
            yield from (([one], [other]) for one, other in zip(removed, added, strict=True))
        elif kind != "equal":
            yield removed, added


def _hash(name: str, removed: list[str], added: list[str]) -> str:
    """A line gets a comma when a later column or constraint is added."""
    sides = [[line.removesuffix(",") for line in side] for side in (removed, added)]
    return hashlib.sha256(repr((name, sides)).encode()).hexdigest()[:16]
