"""A clone that was reset thousands of times needs no more files, volumes and metadata than after its first hundred."""

import subprocess

import pytest

from cluster import volume_names
from cluster.writer_term import WriterTerm
from control_plane.state import rules
from control_plane.state.clusters import clones
from control_plane.state.models.core import Origin
from control_plane.state.state import State
from control_plane.volumes.deletion_rules import prune_records
from db_instance.engines.postgres.files.copies import take_timelines
from volume.timeline import EMPTY_TIMELINE


class Clone:
    """The metadata of the clone `dev`, and the WAL timeline that PostgreSQL has on each volume."""

    def __init__(self, source: str, timeline: int) -> None:
        self.state, self.timelines, self._now_s = rules.create_volume(State(), "main", 1), {}, 0
        self._run("main", timeline)
        self._fork("main", "snapshot")
        self._source = source
        self.state = rules.begin_cluster(self._fork(source, "dev+"), "dev+", "dev", None, [])
        self.state = rules.add_writer_term(self.state, "dev", WriterTerm(1, "db1", "", 0))
        self._run("dev", timeline)

    @property
    def timeline(self) -> int:
        return self.timelines[self.state.volume("dev").id]

    def _fork(self, source: str, name: str) -> State:
        volume = self.state.volume(source)
        self.state = rules.create_fork(self.state, name, volume, Origin(volume.id, 7, 0, EMPTY_TIMELINE), [])
        self.timelines[self.state.volume(name).id] = self.timelines[volume.id]
        return self.state

    def _run(self, name: str, timeline: int) -> None:
        self.timelines[id := self.state.volume(name).id] = timeline
        self.state = prune_records(rules.record_history(self.state, id, timeline))

    def replace_volume(self, source: str, finish=lambda state: state) -> int:
        """Return how many history files the writer creates."""
        self._now_s += 1
        retired = volume_names.retired("dev", self._now_s)
        self.state = finish(
            rules.replace_volume(self._fork(source, "new+"), "dev", "new+", retired, self._now_s)
        )
        self.state = rules.record_served(self.state, "dev", 1, self._now_s)
        present, used = self.timeline, self.state.database("dev").histories_used
        assert used >= present, "the writer would not begin a timeline"
        self._run("dev", used + 1)
        return used - present

    def reset(self) -> int:
        return self.replace_volume(self._source, lambda state: clones.finish_reset(state, "dev", ""))


@pytest.mark.parametrize(
    ("source", "resets"),
    [("main", 200), ("snapshot", 200), pytest.param("main", 20_000, marks=pytest.mark.nightly)],
)
def test_resets_need_bounded_files_and_volumes_and_repeat_no_recent_timeline(source, resets):
    clone, files, records, timelines = Clone(source, timeline=500), [], [], []
    for _ in range(resets):
        files.append(clone.reset())
        records.append(len(clone.state.records))
        assert clone.timeline not in timelines[-12:]
        timelines.append(clone.timeline)
    assert max(files) == max(files[:100]) < 100
    assert max(records) == max(records[:100]) < 100
    assert clone.state.source_of("dev") == source


def test_a_backtrack_begins_a_timeline_above_that_of_any_earlier_reset():
    clone = Clone("main", timeline=1)
    for _ in range(30):
        clone.reset()
    highest = max(clone.state.earlier_volumes("dev"), key=lambda name: clone.state.record(name).history)
    before = clone.state.record(highest).history
    assert clone.timeline < before
    clone.replace_volume(highest)
    assert clone.timeline > before


@pytest.mark.parametrize("files", [0, 3, pytest.param(100_000, marks=pytest.mark.nightly)])
def test_any_number_of_timelines_can_be_taken(tmp_path, files):
    (tmp_path / "pg_wal").mkdir()
    subprocess.run("sh", input=take_timelines(9, 9 + files), text=True, cwd=tmp_path, check=True)
    found = sorted(each.name for each in (tmp_path / "pg_wal").iterdir())
    assert found == [f"{number:08X}.history" for number in range(10, 10 + files)]
