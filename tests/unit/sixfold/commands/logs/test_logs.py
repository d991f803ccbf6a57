"""`sixfold logs` on files as the processes and engines write them."""

import json
import os
from datetime import UTC, datetime
from pathlib import Path

import pytest

from cluster.errors import CommandFailed
from runtime.data_directory import DataDirectory
from sixfold.commands.logs.logs import read_logs
from sixfold.commands.logs.verbs import logs
from sixfold.local.layout import cluster_spec

_NOON_S = datetime(2020, 5, 4, 12, tzinfo=UTC).timestamp()


@pytest.fixture
def folder(tmp_path: Path) -> DataDirectory:
    folder = DataDirectory(tmp_path)
    folder.save(cluster_spec())
    return folder


def _append(folder: DataDirectory, name: str, text: str) -> Path:
    process, _, file = name.partition("/")
    (path := folder.data_dir(process) / "log" / file).parent.mkdir(parents=True, exist_ok=True)
    with path.open("ab") as log:
        log.write(text.encode(errors="surrogateescape"))
    return path


def _event(second: int, name: str) -> str:
    return (
        json.dumps({"event": name, "level": "info", "timestamp": f"2020-05-04T12:00:{second:02}.000001Z"})
        + "\n"
    )


def test_events_engines_and_rotated_files_are_merged_by_time(folder: DataDirectory, capsys) -> None:
    _append(folder, "control/control.log.1", _event(0, "too.early") + _event(2, "first"))
    _append(folder, "control/control.log", _event(5, "fourth"))
    _append(folder, "db1/postgresql.log", "2020-05-04 14:00:03.000 CEST [7] ERROR:  second\n\tthird\n")
    _append(folder, "db2/mysql.log", "2020-05-04T12:00:06.000000Z 0 fifth\n")
    os.utime(_append(folder, "s1/s1.stderr", "sixth\n"), (_NOON_S + 7, _NOON_S + 7))
    logs(since="2020-05-04 12:00:01 UTC", dir=folder.path, as_json=True)
    lines = [json.loads(each) for each in capsys.readouterr().out.splitlines()]
    assert [
        (round(it["time_s"] - _NOON_S), it["process"], it["source"], it.get("event") or it["message"])
        for it in lines
    ] == [
        (2, "control", "events", "first"),
        (3, "db1", "postgresql", "[7] ERROR:  second"),
        (3, "db1", "postgresql", "\tthird"),
        (5, "control", "events", "fourth"),
        (6, "db2", "mysql", "0 fifth"),
        (7, "s1", "stderr", "sixth"),
    ]


def test_damaged_lines_are_shown_and_cannot_act_on_the_terminal(folder: DataDirectory, capsys) -> None:
    _append(folder, "db1/db1.log", '{"event": "torn\n[1]\n')
    _append(folder, "db1/postgresql.log", "2020-99-99 12:00:00 UTC \x1b[2J \udcff\n")
    _append(folder, "s1/s1.stderr", "another process\n")
    logs(["db1"], dir=folder.path)
    out = capsys.readouterr().out
    assert (len(out.splitlines()), "\x1b" in out, "\\x1b[2J" in out) == (3, False, True)


def test_an_unknown_process_is_an_error(folder: DataDirectory) -> None:
    _append(folder, "db1/db1.log", "")
    with pytest.raises(CommandFailed, match=r"'\.\./db1' has a log on this machine; choose from db1"):
        logs(["../db1"], dir=folder.path)


def test_following_survives_both_kinds_of_rotation(folder: DataDirectory) -> None:
    events = _append(folder, "db1/db1.log", _event(1, "a") + _event(2, "b")[:10])
    engine = _append(folder, "db1/postgresql.log", "2020-05-04 12:00:00.000 UTC a long first line\n")
    lines = (each.event().get("event", each.text) for each in read_logs(folder, [], 0, follow=True))
    assert [next(lines), next(lines)] == ["a long first line", "a"]
    _append(folder, "db1/db1.log", _event(2, "b")[10:])
    events.rename(f"{events}.1")
    _append(folder, "db1/db1.log", _event(3, "c"))
    Path(f"{engine}.1").write_bytes(engine.read_bytes())
    engine.write_text("2020-05-04 12:00:04.000 UTC d\n")
    _append(folder, "s7/s7.log", _event(5, "e"))
    assert [next(lines) for _ in range(4)] == ["b", "c", "d", "e"]
