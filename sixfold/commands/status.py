"""`sixfold status` and `top`: the health of a cluster, once or every second."""

import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from clients.deployment.cluster_status import status_of
from proto.status_pb2 import ClusterStatus
from sixfold.display.output import console, print_json
from sixfold.display.status import live_view, print_status, status_object
from sixfold.options import AsJson, Cluster, Deployment
from volume.ids import MAIN_VOLUME

REFRESH_S: Final = 1.0


def status(deployment: Deployment, cluster: Cluster = MAIN_VOLUME, as_json: AsJson = False) -> None:
    """Show the health of a cluster: its machines, processes, instances, segments and backup.

    Example:
        sixfold status --cluster dev
    """
    found = status_of(deployment.data_dir, cluster, deployment.control, brief=not as_json)
    if as_json:
        print_json(status_object(found))
    else:
        print_status(found)


def top(deployment: Deployment, cluster: Cluster = MAIN_VOLUME, as_json: AsJson = False) -> None:
    """Show a live view of zones, processes, instances and replica lag. Ctrl-C exits.

    With --json, it prints the object of `sixfold status --json` on a new line every second.

    Example:
        sixfold top
    """
    read = partial(status_of, deployment.data_dir, cluster, deployment.control, brief=not as_json)
    with suppress(KeyboardInterrupt):
        (_print_lines if as_json else _redraw)(read)


def _print_lines(read: Callable[[], ClusterStatus]) -> None:
    while True:
        print_json(status_object(read()))
        time.sleep(REFRESH_S)


def _redraw(read: Callable[[], ClusterStatus]) -> None:
    from rich.live import Live  # `status` starts sooner without it

    before_s, before = time.monotonic(), 0
    with Live(console=console, auto_refresh=False, screen=console.is_terminal) as live:
        while True:
            found, now_s = read(), time.monotonic()
            # A reopened volume may have a lower VDL than before.
            grown = max(0, found.vdl - before) if before and found.vdl else 0
            live.update(live_view(found, grown / (now_s - before_s)), refresh=True)
            before_s, before = now_s, found.vdl
            time.sleep(REFRESH_S)
