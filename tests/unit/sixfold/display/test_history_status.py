"""What `status`, `clusters show` and `nodes set` say about the history."""

import time

import pytest
import typer

from proto import clusters_pb2
from proto import status_pb2 as pb
from sixfold.commands.nodes import verbs as nodes
from sixfold.display.cluster_settings import print_settings, settings_object
from sixfold.display.history_status import history_notes
from sixfold.options import Deployment
from tests.unit.sixfold.fake_control import FakeControl


def _actual(limit: str) -> pb.ActualWindow:
    return pb.ActualWindow(since_s=time.time() - 750, limit=limit, needed_bytes=200 << 30)


def _notes(**fields) -> str:
    return " ".join(each.plain for each in history_notes(pb.ClusterStatus(**fields)))


@pytest.mark.parametrize(
    ("limit", "remedy"),
    [("budget", "raise `sixfold nodes set"), ("disk", "free disk space"), ("layers", "A backup keeps")],
)
def test_status_names_the_actual_window_its_limit_and_the_remedy(limit, remedy):
    actual = _actual(limit)
    notes = _notes(volume=pb.VolumeSize(window_s=86400, short_since_s=actual.since_s, actual_window=actual))
    assert "window is 1 day. That is 12 minutes" in notes and "200.0 GiB" in notes and remedy in notes


def test_status_says_when_there_is_no_budget_or_a_backup_holds_the_history():
    assert not _notes() and not _notes(history_budget=pb.HistoryBudget(percent=25))
    assert "no budget" in _notes(history_budget=pb.HistoryBudget())
    assert "has not uploaded" in _notes(volume={"actual_window": {"waits_for_backup": True}})


def test_clusters_show_has_the_actual_window(capsys):
    cluster = clusters_pb2.Cluster(name="main", engine="postgres", actual_window=_actual("budget"))
    print_settings(cluster)
    assert "12 minutes, limited by the history budget" in capsys.readouterr().out
    assert settings_object(cluster)["actual_window"]["needed_bytes"] == 200 << 30


def test_the_budget_is_a_percentage_a_size_or_off(monkeypatch):
    monkeypatch.setattr("clients.deployment.access.ControlClient", control := FakeControl())
    for text in ("50%", "2GiB", "off"):
        nodes.set_(Deployment(control="h:1"), text)
    for text in ("25", "0%", "101%", "-5%", "", "2.5%", "1e3", "99999999TiB"):
        with pytest.raises(typer.BadParameter):
            nodes.set_(Deployment(control="h:1"), text)
    assert [(it.budget.percent, it.budget.size_bytes) for it in control.told] == [
        (50, 0),
        (0, 2 << 30),
        (0, 0),
    ]
