"""Has every storage node check the data on its disk, and collects the results."""

import time
from collections.abc import Mapping, Sequence
from typing import Final

from rich.progress import BarColumn, Progress, TaskID, TextColumn

from clients.deployment.control_client import ControlClient
from cluster.errors import CommandFailed
from operations.text import counted
from proto.control_pb2 import NodeScrub, ScrubReply, ScrubRequest
from sixfold.display.output import console, on_interrupt, size_text
from volume.errors import VolumeError

SCRUB_S_MAX: Final = 8.0
"""The control plane waits up to 5 s for a storage node."""
POLL_S: Final = 0.25
RESPONSE_TIMEOUT_S: Final = 15.0
"""The command stops waiting for a node, or for the control plane, that has not responded for this long."""

_COLUMNS: Final = (TextColumn("{task.description:6}"), BarColumn(), TextColumn("{task.fields[note]}"))

Replies = dict[str, NodeScrub]
"""Each node's scrub progress or error."""


def scrub_nodes(client: ControlClient, nodes: Sequence[str]) -> Replies:
    """Scrub these nodes, or all if there are none, and show the progress on a terminal."""
    bars = Progress(*_COLUMNS, console=console, transient=True, disable=not console.is_terminal)
    with on_interrupt("The scrub continues. `sixfold nodes scrub` shows its progress."), bars:
        if not (started := _request_scrub(client, nodes, start=True)):
            raise CommandFailed("there are no storage nodes")
        return _wait_until_done(started, client, bars)


def _request_scrub(client: ControlClient, nodes: Sequence[str], *, start: bool) -> Replies:
    """Start or poll the scrub. An empty `nodes` means all nodes."""
    return dict(client.ask(ScrubRequest(start=start, node=nodes), ScrubReply, SCRUB_S_MAX).node)


def _wait_until_done(started: Replies, control: ControlClient, bars: Progress) -> Replies:
    replies = dict(started)
    tasks = {node: bars.add_task(node, note="") for node in sorted(started)}
    # The time of the last response from each node that is still scrubbing.
    responded_s = {node: time.monotonic() for node, reply in started.items() if reply.report.running}
    while responded_s:
        _show_progress(replies, bars, tasks)
        time.sleep(POLL_S)
        now = time.monotonic()
        for node, reply in _poll(control, sorted(responded_s)).items():
            if reply.error:
                if now - responded_s[node] > RESPONSE_TIMEOUT_S:
                    replies[node] = reply
                    del responded_s[node]
                continue
            if reply.report.number < started[node].report.number:
                reply = NodeScrub(error="the node restarted, which aborted its scrub")
            replies[node], responded_s[node] = reply, now
            if not reply.report.running:
                del responded_s[node]
    _show_progress(replies, bars, tasks)
    return replies


def _poll(control: ControlClient, nodes: Sequence[str]) -> Replies:
    try:
        return _request_scrub(control, nodes, start=False)
    except VolumeError as error:
        return {node: NodeScrub(error=str(error)) for node in nodes}


def finding_lines(replies: Replies) -> list[str]:
    """Return lines about corruption found and repaired, and about nodes that did not respond."""
    result = []
    for node, reply in sorted(replies.items()):
        if reply.error:
            result.append(f"{node}  no response  {reply.error}")
            continue
        result += [f"{node}  corrupt   {line}" for line in reply.report.found]
        result += [f"{node}  repaired  {line}" for line in reply.report.mended]
    return result


def summary_line(replies: Replies) -> str:
    """Return a line such as "scrubbed 12 layers, 340 frames, 1.2 GiB on 6 nodes: 1 corrupt, 1 repaired"."""
    done = [reply.report for reply in replies.values() if not reply.error]
    layers, frames = sum(each.layers for each in done), sum(each.frames for each in done)
    found, repaired = sum(len(each.found) for each in done), sum(len(each.mended) for each in done)
    size = sum(each.bytes_total for each in done)
    unreachable = len(replies) - len(done)
    what = f"{counted(layers, 'layer')}, {counted(frames, 'frame')}, {size_text(size)} on {counted(len(done), 'node')}"
    outcome = f"{found} corrupt, {repaired} repaired" if found else "no corruption found"
    return f"scrubbed {what}: {outcome}" + (
        f"; {counted(unreachable, 'node')} did not respond" if unreachable else ""
    )


def is_intact(replies: Replies) -> bool:
    return all(
        not reply.error and len(reply.report.found) == len(reply.report.mended) for reply in replies.values()
    )


def _show_progress(replies: Replies, bars: Progress, tasks: Mapping[str, TaskID]) -> None:
    for node, reply in replies.items():
        if reply.error:
            bars.update(tasks[node], note=reply.error)
            continue
        total = reply.report.bytes_total
        done = reply.report.bytes_done if reply.report.running else total
        note = f"{len(reply.report.found)} corrupt" if reply.report.found else size_text(done)
        bars.update(tasks[node], completed=done or 1, total=total or 1, note=note)
    bars.refresh()
