"""`sixfold backups snapshots` and `backups delete-snapshot`. They use only the backup, and need no running
cluster.
"""

import json
import time

import typer

from backup.pruning import KeptObjects, delete_unused
from backup.restore_plan import find_snapshot
from backup.retention import without_expired_locks
from backup.snapshots import without_snapshot
from backup.store import BackupStore
from operations.times import format_time_us
from sixfold.display.output import console, size_text
from volume.commit_stamps import wall_us


async def list_snapshots(store: BackupStore, *, as_json: bool) -> None:
    found = []
    for each in (await store.index()).snapshots:
        size = sum(layer.size_bytes for layers in (await store.base(each.base)).layers for layer in layers)
        found.append({"name": each.name, "time_s": wall_us(each.base.time_us) / 1e6, "size_bytes": size})
        if not as_json:
            console.out(f"{each.name:24} {format_time_us(wall_us(each.base.time_us))} {size_text(size):>10}")
    if as_json:
        typer.echo(json.dumps({"url": store.url, "snapshots": found}))
    elif not found:
        console.out(f"{store.url} contains no snapshots. Create one with `sixfold snapshots create NAME`.")


async def delete_snapshot(store: BackupStore, name: str, *, as_json: bool) -> None:
    index = await store.index()
    old = find_snapshot(store, index, name)
    index = await store.change(
        index.identity, lambda it: without_expired_locks(without_snapshot(it, old), time.time())
    )
    freed = (await delete_unused(store, index.identity, KeptObjects(store))).freed_bytes
    if as_json:
        typer.echo(json.dumps({"url": store.url, "deleted": name, "freed_bytes": freed}))
    else:
        space = (
            "Its objects are kept while a restore reads the backup"
            if index.locks
            else f"Freed {size_text(freed)}"
        )
        console.out(f"Deleted {name} from {store.url}. {space}.")
