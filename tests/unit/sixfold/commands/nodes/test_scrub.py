from typing import Any

import pytest
import typer
from rich.console import Console

from cluster.errors import CommandFailed
from proto.control_pb2 import NodeScrub, ScrubRequest
from sixfold.commands.nodes import scrub as module
from sixfold.commands.nodes.scrub import finding_lines, is_intact, summary_line
from sixfold.commands.nodes.verbs import scrub
from sixfold.options import Deployment
from tests.unit.sixfold.fake_control import FakeControl
from volume.errors import InvalidRequest, PeerUnavailable


def reply(running: bool = False, number: int = 1, **more: Any) -> NodeScrub:
    fields = {"bytes_done": 512, "bytes_total": 1024, "layers": 2, "frames": 10, "found": [], "mended": []}
    return NodeScrub(report={"number": number, "running": running, **fields, **more})


AWAY = NodeScrub(error="PeerUnavailable: away")


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(module, "POLL_S", 0.001)
    monkeypatch.setattr(module, "RESPONSE_TIMEOUT_S", 0.05)

    def run(*scrubs: Any, terminal: bool = False) -> tuple[bool, str, FakeControl]:
        control = FakeControl(statuses=[{}], scrubs=scrubs)
        monkeypatch.setattr("clients.deployment.access.ControlClient", control)
        monkeypatch.setattr(module, "console", Console(width=160, force_terminal=terminal))
        monkeypatch.setattr("sixfold.display.output.console", module.console)
        sound = True
        with module.console.capture() as told:
            try:
                scrub(Deployment(control="h:1"))
            except typer.Exit:
                sound = False
        return sound, told.get(), control

    return run


def test_scrub_waits_until_all_nodes_are_done(run: Any) -> None:
    sound, out, control = run(
        {"s1": reply(running=True), "s2": reply(running=True)},
        {"s1": reply(), "s2": reply(running=True)},
        {"s2": reply(running=True)},
        {"s2": reply()},
    )
    assert sound
    assert out == "scrubbed 4 layers, 20 frames, 2.0 KiB on 2 nodes: no corruption found\n"
    assert control.told == [
        ScrubRequest(node=[], start=True),
        ScrubRequest(node=["s1", "s2"], start=False),
        ScrubRequest(node=["s2"], start=False),
        ScrubRequest(node=["s2"], start=False),
    ]


def test_a_terminal_shows_the_progress(run: Any) -> None:
    _, out, _ = run({"s1": reply(running=True), "s2": AWAY}, {"s1": reply(bytes_done=1024)}, terminal=True)
    assert "s1" in out
    assert "512 B" in out


def test_findings_are_printed_line_by_line(run: Any) -> None:
    found = {"found": ["pg0/a: bad", "s1: worse; not repaired: why"], "mended": ["pg0/a: bad; a peer's"]}
    sound, out, _ = run({"s1": reply(**found), "s2": reply()})
    assert not sound
    assert out.splitlines() == [
        "s1  corrupt   pg0/a: bad",
        "s1  corrupt   s1: worse; not repaired: why",
        "s1  repaired  pg0/a: bad; a peer's",
        "scrubbed 4 layers, 20 frames, 2.0 KiB on 2 nodes: 2 corrupt, 1 repaired",
    ]


def test_an_unreachable_node_is_not_waited_for(run: Any) -> None:
    sound, out, _ = run({"s1": reply(), "s2": AWAY})
    assert not sound
    assert "s2  no response  PeerUnavailable: away\n" in out
    assert out.endswith("on 1 node: no corruption found; 1 node did not respond\n")


def test_a_node_that_becomes_unreachable_times_out(run: Any) -> None:
    sound, out, _ = run({"s1": reply(running=True)}, PeerUnavailable("control is away"), {"s1": AWAY})
    assert not sound
    assert "s1  no response" in out


def test_a_brief_outage_is_tolerated(run: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "RESPONSE_TIMEOUT_S", 60.0)
    sound, _, _ = run({"s1": reply(running=True)}, {"s1": AWAY}, PeerUnavailable("away"), {"s1": reply()})
    assert sound


def test_a_node_that_is_restarted_has_lost_its_scrub(run: Any) -> None:
    sound, out, _ = run({"s1": reply(running=True, number=3)}, {"s1": reply(number=0)})
    assert not sound
    assert "restarted" in out


def test_a_refusal_of_the_control_plane_fails_the_command(run: Any) -> None:
    with pytest.raises(InvalidRequest, match="no storage node of that name"):
        run(InvalidRequest("scrub s9: there is no storage node of that name"))
    with pytest.raises(CommandFailed, match="no storage nodes"):
        run({})


def test_the_summary_counts() -> None:
    replies = {"s1": reply(found=["x"], mended=["x"], bytes_total=3 << 30, layers=1, frames=1)}
    assert summary_line(replies) == "scrubbed 1 layer, 1 frame, 3.0 GiB on 1 node: 1 corrupt, 1 repaired"
    assert is_intact(replies)
    assert finding_lines(replies) == ["s1  corrupt   x", "s1  repaired  x"]
