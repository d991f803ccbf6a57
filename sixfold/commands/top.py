"""`sixfold top`: the cluster's status, redrawn every second."""

import time
from contextlib import suppress
from typing import Final

from rich.console import Group
from rich.live import Live
from rich.text import Text

from cluster.engine import parse_engine_name
from launcher.data_directory import DataDirectory
from proto import status_pb2 as pb
from sixfold.cluster_status import status_of
from sixfold.display.machine_status import machines_table
from sixfold.display.output import console, size_text
from sixfold.display.status_tables import instances_table, processes_table
from sixfold.display.status_warnings import warnings
from sixfold.multi_writer import writer_summary
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir
from volume.ids import MAIN_VOLUME

REFRESH_S: Final = 1.0


def top(dir: Dir = DEFAULT_DIR, cluster: Cluster = MAIN_VOLUME, control: Control = None) -> None:
    """Show a live view of zones, processes, instances and replica lag. Ctrl-C exits."""
    data_dir = DataDirectory(dir)
    before_s, before = time.monotonic(), 0
    with (
        suppress(KeyboardInterrupt),
        Live(console=console, auto_refresh=False, screen=console.is_terminal) as live,
    ):
        while True:
            status, now_s = status_of(data_dir, cluster, control), time.monotonic()
            # A reopened volume may have a lower VDL than before.
            grown = max(0, status.vdl - before) if before and status.vdl else 0
            live.update(render(status, grown / (now_s - before_s)), refresh=True)
            before_s, before = now_s, status.vdl
            time.sleep(REFRESH_S)


def render(status: pb.ClusterStatus, changes_per_s: float) -> Group:
    parts = [writer_summary(status), f"{changes_per_s:.0f} page changes/s"]
    for az in sorted({process.az for process in status.processes if process.az}):
        runs = [process.state == "running" for process in status.processes if process.az == az]
        parts.append(f"{az} {sum(runs)}/{len(runs)}")
    free = [node.free_bytes for node in status.nodes if node.HasField("free_bytes")]
    if free:
        parts.append(f"{size_text(min(free))} free on the fullest disk")
    tables = (
        *([machines_table(status.machines)] if status.machines else []),
        processes_table(status.processes, status.nodes),
        instances_table(status.instances, parse_engine_name(status.engine)),
    )
    return Group(Text("   ".join(parts)), *warnings(status), *tables)
