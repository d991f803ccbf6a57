"""Reads formats 1 to 3 of the SQLite file, which had a table for each kind of record.

Each format only added tables and trailing columns. Fields that an older format lacks get their defaults.
"""

import sqlite3
from collections import defaultdict
from typing import Any

from cluster.routing.endpoint import Endpoint
from cluster.writer_term import WriterTerm
from control_plane.state.models import core as model
from control_plane.state.state import State, VolumeRecord
from control_plane.state.volumes.retention import VdlSample
from volume.timeline import Timeline

_Row = dict[str, Any]


def migrate_old_tables(db: sqlite3.Connection) -> State:
    """Read the tables and drop them, within the caller's transaction."""
    by_volume: dict[int | None, dict[str, list[_Row]]] = defaultdict(lambda: defaultdict(list))
    tables = db.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT LIKE 'sqlite%'")
    for (table,) in tables.fetchall():
        for values in (cursor := db.execute(f'SELECT * FROM "{table}" ORDER BY 1, 2')):
            row = {column[0]: value for column, value in zip(cursor.description, values, strict=True)}
            by_volume[row.pop("volume", None)][table].append(row)
        db.execute(f'DROP TABLE "{table}"')
    rows = by_volume[None]
    return State(
        tuple(model.Node(**row) for row in rows["node"]),
        tuple(model.Instance(**row) for row in rows["instance"]),
        tuple(
            Endpoint(
                row["name"], row["address"], tuple(row["only_ids"].split()), tuple(row["besides"].split())
            )
            for row in sorted(rows["endpoint"], key=lambda row: row["address"])
        ),
        {row["id"]: _record(row, by_volume[row["id"]]) for row in rows["volume"]},
    )


def _record(volume: _Row, rows: dict[str, list[_Row]]) -> VolumeRecord:
    members = defaultdict(list)
    for row in sorted(rows["member"], key=lambda row: (row["slot"], row.get("reason", ""))):
        row["reason"] = row.get("reason") or None
        members[row.pop("group_id")].append(model.SlotHolder(**row))
    for row in rows["volume_group"]:
        del row["born_lsn"]
    for row in rows["origin"]:
        volume["origin"] = model.Origin(timeline=Timeline.decode(row.pop("timeline")), **row)
    groups = tuple(model.Group(**row, members=tuple(members[row["id"]])) for row in rows["volume_group"])
    for row in rows["database"]:
        row |= {"history": row.pop("timeline"), "histories_used": row.pop("timelines_used")}
    volume.setdefault("window_s", model.WINDOW_S)
    return VolumeRecord(
        deleted=volume.pop("deleted", False),
        volume=model.PlacedVolume(**volume, groups=groups),
        vdl_samples=tuple(VdlSample(**row) for row in sorted(rows["moment"], key=lambda row: row["lsn"])),
        writer_terms=tuple(WriterTerm(*row.values()) for row in reversed(rows["appointment"])),
        left=next(((row["cluster"], row["until_s"]) for row in rows["past"]), None),
        **(rows["database"][0] if rows["database"] else {}),
    )
