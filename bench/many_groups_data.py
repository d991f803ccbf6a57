"""Prepares the deployments of many_groups.py. Each measurement runs on a copy, so kept data stays as it is.

The database lies in the first groups. Each other group gets one page, and the rest of its pages only count as used.
"""

import argparse
import asyncio
import os
import random
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from bench import pgbench
from bench.commands import run
from bench.errors import BenchFailed
from bench.processes import until_idle
from bench.script import data_folder, say
from bench.sixfold_side import SixfoldSide, sixfold_side
from clients.storage import StorageClient
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.state.models.core import Group, segments_by_node
from control_plane.state.rules import change_volume
from control_plane.state.state import State
from control_plane.state.volumes.fork_points import ANY_LSN
from control_plane.volumes.placement_rules import place
from db_instance.files.free_space import bitmap_page
from db_instance.files.pages import GROUP_PAGES, PAGE
from operations.deployment.cluster_status import status_of
from proto.status_pb2 import ClusterStatus
from proto.storage_pb2 import ListLayersReply, ListLayersRequest
from runtime.clock import RealClock
from runtime.loops import poll_until_blocking
from runtime.rpc.socket_transport import SocketTransport
from storage_node.layers.layer_file import LAYER_FORMAT
from volume.errors import DeadlineExceeded, QuorumLost
from volume.ids import MAIN_VOLUME, Epoch, GroupId, PageNumber, VolumeId
from volume.limits import MIB
from volume.quorum import COPIES
from volume_client.control_client import VolumeControl
from volume_client.volume import Volume, VolumeSettings

SEGMENT_BYTES: Final = 16 * MIB
WAIT_S: Final = 1800.0

_SCALE: Final = 4
"""With its WAL, the database takes about ten groups."""

_DATABASE_PAGES: Final = 2 * GROUP_PAGES
_FLUSHES_AT_ONCE: Final = 48
_PAGES_PER_COMMIT: Final = 64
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
    folder = data_folder(None, work, f"{name}-copy")
    if settings.rounds:
        run(["cp", "-a", kept / "sixfold", folder], timeout_s=WAIT_S)
        run(["sync", "--file-system", folder], timeout_s=WAIT_S)
    with sixfold_side(folder / "sixfold", settings.base_port, buffers) as side:
        yield side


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
    if groups * SEGMENT_BYTES <= _DATABASE_PAGES * PAGE:
        return
    if status_of(side.folder).volume.used_up_to >= _DATABASE_PAGES * PAGE:
        raise BenchFailed("the database is larger than the space that is reserved for it")
    side.command("clusters", "stop", MAIN_VOLUME)
    side.down()
    asyncio.run(_place_groups(side.folder.data_dir("control") / "metadata.db", groups))
    side.up()
    asyncio.run(_create_segments(address := side.folder.load().control.address))
    until(lambda: has_all_copies(status_of(side.folder)), "six copies of every group", 1.0)
    asyncio.run(_write_groups(address))
    side.command("clusters", "start", MAIN_VOLUME)


async def _place_groups(file: Path, count: int) -> None:
    """Add the groups with one change. A writer would add them one by one."""

    def rule(state: State) -> State:
        volume, load = state.volume(MAIN_VOLUME), segments_by_node(state.volumes())
        groups, fit = list(volume.groups), {node.id for node in state.nodes}
        while len(groups) < count:
            groups.append(Group(GroupId(len(groups)), Epoch(1), place(state.nodes, load, fit)))
            load.update(member.node for member in groups[-1].members)
        return change_volume(state, volume.id, groups=tuple(groups))

    metadata = Metadata(SqliteStore(file))
    await metadata.change(rule)
    await metadata.close()


async def _create_segments(address: str) -> None:
    transport, layout = SocketTransport(), None
    async with asyncio.timeout(WAIT_S):
        while layout is None:
            with suppress(DeadlineExceeded, QuorumLost):  # the segments are still being created
                layout = await VolumeControl(transport, address, "db1").open_volume()
            await asyncio.sleep(0.5)
    await transport.close()


async def _write_groups(address: str) -> None:
    """Take the writer's place, and write the pages beyond the database."""
    transport = SocketTransport()
    control = VolumeControl(transport, address, "db1")
    async with asyncio.timeout(WAIT_S):
        layout = await control.look()
        volume = await Volume.open(control, RealClock(), random.Random(1), VolumeSettings("az1"))
        pages = sorted(_filler(len(layout.groups) * layout.pages_per_group).items())
        for at in range(0, len(pages), _PAGES_PER_COMMIT):
            await volume.durable(volume.commit(dict(pages[at : at + _PAGES_PER_COMMIT])))
        await volume.close()
        segments = ((group, it.address) for group, members in layout.groups.items() for it in members.members)
        await asyncio.gather(*(_flush(transport, layout.volume, segments) for _ in range(_FLUSHES_AT_ONCE)))
    await transport.close()


async def _flush(
    transport: SocketTransport, volume: VolumeId, segments: Iterator[tuple[GroupId, str]]
) -> None:
    """Move the segments' log into layers, where it would be in groups that were written long ago."""
    for group, address in segments:
        request = ListLayersRequest(volume=volume, group=group, up_to=ANY_LSN, layer_format=LAYER_FORMAT)
        await StorageClient(transport, address, WAIT_S).ask(request, ListLayersReply)


def _filler(end: int) -> dict[PageNumber, bytes]:
    step = SEGMENT_BYTES // PAGE
    pages = {
        PageNumber(page): os.urandom(64).ljust(PAGE) for page in range(_DATABASE_PAGES + step // 2, end, step)
    }
    for first in range(_DATABASE_PAGES, end, GROUP_PAGES):
        used = (1 << min(GROUP_PAGES, end - first)) - 1
        # Bit 3 is clear while the free pages are empty.
        pages[bitmap_page(first // GROUP_PAGES)] = (used & ~8).to_bytes(PAGE, "little")
    return pages
