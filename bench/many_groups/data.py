"""Prepares the deployments of this benchmark. Each measurement runs on a copy, so kept data stays as it is.

The copy is kept, too. Resetting it is much cheaper than creating and deleting a directory for each segment.
"""

import argparse
import asyncio
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from bench.databases import pgbench
from bench.databases.sixfold_side import SixfoldSide, sixfold_side
from bench.harness.commands import run
from bench.harness.errors import BenchFailed
from bench.harness.processes import until_idle
from bench.harness.script import data_folder, say
from bench.many_groups.filler import DATABASE_PAGES, SEGMENT_BYTES, add_groups
from clients.deployment.cluster_status import status_of
from db_instance.files.pages import PAGE
from proto.status_pb2 import ClusterStatus
from runtime.loops import poll_until_blocking
from volume.limits import MIB
from volume.quorum import COPIES

WAIT_S: Final = 1800.0

_SCALE: Final = 4
"""With its WAL, the database takes about ten groups."""

_BYTES_PER_SCALE: Final = 15 * MIB
_WARM_UP_S: Final = 5


def until(condition: Callable[[], bool], what: str, every_s: float = 0.1) -> None:
    if not poll_until_blocking(condition, every_s, WAIT_S):
        raise BenchFailed(f"timed out while waiting for {what}")


def has_all_copies(status: ClusterStatus) -> bool:
    """False also while the control plane does not respond."""
    return bool(status.segments) and not status.degraded_groups and not status.changes


@contextmanager
def copy_of(
    name: str, fill: Callable[[SixfoldSide], None], buffers: str, settings: argparse.Namespace, work: Path
) -> Iterator[SixfoldSide]:
    """Yield a stopped copy of the named deployment, which `fill` creates unless it was kept."""
    # Other ports would give every group a new membership.
    kept = data_folder(settings.keep, work, f"{name}-port-{settings.base_port}")
    if not (kept / "filled").exists():
        say(f"{name}: filling")
        shutil.rmtree(kept / "sixfold", ignore_errors=True)
        with sixfold_side(kept / "sixfold", settings.base_port, buffers) as side:
            fill(side)
            until_idle(side.pids())
        (kept / "filled").touch()
    folder = data_folder(None, kept, "copy")
    _reset(kept / "sixfold", folder)
    with sixfold_side(folder / "sixfold", settings.base_port, buffers) as side:
        yield side


def _reset(kept: Path, folder: Path) -> None:
    """Make `folder` hold only a copy of the deployment."""
    copy, nodes = data_folder(None, folder, "sixfold"), [each.parent.name for each in kept.glob("*/segments")]
    run(["rm", "-rf", *(each for each in folder.iterdir() if each != copy)], timeout_s=WAIT_S)
    _copy_except(nodes, kept, copy)
    for node in nodes:
        _copy_except(["segments"], kept / node, copy / node)
        _link_tree(f"{kept}/{node}/segments", f"{copy}/{node}/segments")
    run(["sync", "--file-system", folder], timeout_s=WAIT_S)


def _copy_except(names: list[str], source: Path, target: Path) -> None:
    target.mkdir(exist_ok=True)
    shutil.copymode(source, target)
    run(["rm", "-rf", *(each for each in target.iterdir() if each.name not in names)])
    run(["cp", "-a", *(each for each in source.iterdir() if each.name not in names), target])


def _link_tree(source: str, target: str) -> None:
    """Make the target hold hard links to the source's files. Nodes replace layers and manifests, but never modify them."""
    with suppress(FileExistsError):
        os.mkdir(target)
    wanted = {each.name: each for each in os.scandir(source)}
    for found in list(os.scandir(target)):
        if found.is_dir():
            if found.name not in wanted:
                shutil.rmtree(found)
        elif found.name in wanted and wanted[found.name].inode() == found.inode():
            del wanted[found.name]
        else:
            os.unlink(found)
    for name, each in wanted.items():
        (_link_tree if each.is_dir() else os.link)(each.path, f"{target}/{name}")


def _start(side: SixfoldSide, nodes: int, segment_bytes: int | None) -> None:
    side.up(0, *([f"--segment-size={segment_bytes}"] if segment_bytes else []))
    for _ in range(COPIES, nodes):
        side.command("nodes", "add")


def fill_spread(groups: int, nodes: int, scale: int, side: SixfoldSide) -> None:
    """Create pgbench's tables in about this many groups. The WAL takes further ones."""
    _start(side, nodes, scale * _BYTES_PER_SCALE // groups // PAGE * PAGE if groups > 1 else None)
    pgbench.fill(side, scale=scale)
    pgbench.warm_up(side)
    pgbench.work(side, pgbench.TPCB_16, _WARM_UP_S)


def fill_sparse(groups: int, nodes: int, side: SixfoldSide) -> None:
    _start(side, nodes, SEGMENT_BYTES if groups > 1 else None)
    pgbench.fill(side, scale=_SCALE)
    pgbench.warm_up(side)
    if groups * SEGMENT_BYTES <= DATABASE_PAGES * PAGE:
        return
    if status_of(side.folder).volume.used_up_to >= DATABASE_PAGES * PAGE:
        raise BenchFailed("the database is larger than the space that is reserved for it")
    until_idle(side.pids())
    side.down()
    asyncio.run(add_groups(side.folder, groups))
