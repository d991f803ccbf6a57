"""Keeps the event triggers of an imported PostgreSQL database from firing on both sides.

What they write at the source arrives through replication, so a schema change that the user repeats in the cluster must
not fire them again. The subscription's comment has a word `OID=MODE` for each, from which `RESUMING_EVENT_TRIGGERS`
(cluster/imports.py) enables it in a clone, and at the import's end.
"""

import re
from collections.abc import Collection
from typing import Final

from operations.postgres.extensions import Session
from operations.postgres.imports.schemas import Definitions

_TRIGGERS: Final = "SELECT quote_ident(evtname), oid, evtenabled FROM pg_event_trigger"
_MODE: Final = re.compile(r"(ALTER EVENT TRIGGER .* (DISABLE|ENABLE( \w+)?);)?")


def suspend(source: Session, target: Session, comment: Collection[str]) -> set[str]:
    """Disable the event triggers that both sides have, and return the comment's words with the source's modes."""
    modes = {name: mode for name, _, mode in source.execute(_TRIGGERS)}
    words = set(comment)
    for name, oid, _ in target.execute(_TRIGGERS).fetchall():
        if name in modes:
            target.execute(f"ALTER EVENT TRIGGER {name} DISABLE")
            words = {each for each in words if not each.startswith(f"{oid}=")} | {f"{oid}={modes[name]}"}
    return words


def without_modes(definitions: Definitions) -> Definitions:
    """Leave out whether each event trigger is enabled, because the cut-over sets that."""
    return {
        name: [it for it in lines if not _MODE.fullmatch(it)] if name.startswith("event trigger ") else lines
        for name, lines in definitions.items()
    }
