"""`sixfold backup snapshots` and `backup delete-snapshot`. They use only the backup, and need no running
cluster.
"""

import json
import time

import typer

from backup.pruning import delete_unused
from backup.restore_plan import snapshot_called
from backup.retention import without_ended_holds
from backup.snapshots import without_snapshot
from backup.store import BackupStore
from sixfold.display.output import console, size_text
from sixfold.parsing.times import to_millisecond
from volume.commit_stamps import wall_us


async def list_snapshots(archive: BackupStore, *, as_json: bool) -> None:
    found = []
    for each in (await archive.index()).snapshots:
        size = sum(layer.size_bytes for layers in (await archive.base(each.base)).layers for layer in layers)
        found.append({"name": each.name, "time_s": wall_us(each.base.time_us) / 1e6, "size_bytes": size})
        if not as_json:
            console.out(f"{each.name:24} {to_millisecond(wall_us(each.base.time_us))} {size_text(size):>10}")
    if as_json:
        typer.echo(json.dumps({"url": archive.url, "snapshots": found}))
    elif not found:
        console.out(f"{archive.url} contains no snapshots. Create one with `sixfold snapshot NAME`.")


async def delete_snapshot(archive: BackupStore, name: str, *, as_json: bool) -> None:
    index = await archive.index()
    old = snapshot_called(archive, index, name)
    index = await archive.change(
        index.identity, lambda it: without_ended_holds(without_snapshot(it, old), time.time())
    )
    freed = await delete_unused(archive, index.identity)
    if as_json:
        typer.echo(json.dumps({"url": archive.url, "deleted": name, "freed_bytes": freed}))
    else:
        room = (
            "Its objects are kept while a restore reads the backup"
            if index.holds
            else f"Freed {size_text(freed)}"
        )
        console.out(f"Deleted {name} from {archive.url}. {room}.")
