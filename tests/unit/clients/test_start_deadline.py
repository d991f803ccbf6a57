"""A command keeps waiting for a slow instance, but not for a stuck one."""

from types import SimpleNamespace

import pytest

from clients.deployment import readiness
from proto.instance_pb2 import StatusReply
from proto.status_pb2 import Instance


@pytest.mark.parametrize(
    ("later", "after_s", "gives_up"),
    [
        ({}, 100, True),
        ({"vdl": 9}, 100, False),
        ({"vdl": 9}, 1000, True),
        ({"shuts_down": True}, 1000, False),
    ],
)
def test_progress_restarts_the_deadline(monkeypatch, later, after_s, gives_up):
    monkeypatch.setattr(readiness, "time", clock := SimpleNamespace(monotonic=lambda: 0.0))
    deadline = readiness.StartDeadline(60)
    deadline.watch([Instance(id="db1", report=StatusReply(epoch=1))])
    clock.monotonic = lambda: after_s
    deadline.watch([Instance(id="db1", report=StatusReply(epoch=1, **later))])
    assert deadline.has_passed == gives_up
