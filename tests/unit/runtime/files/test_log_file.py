"""A log never blocks its caller, and accounts for every line. A FIFO that nobody reads stands for a stalled disk."""

import os
import re
import subprocess
import sys

from runtime.files import log_file
from runtime.files.log_file import LogFile
from runtime.installation import IMPORT_ROOT

_LINES = [b"%999d\n" % number for number in range(1000)]


def test_a_stalled_log_keeps_its_backlog_and_counts_the_rest(tmp_path, monkeypatch):
    monkeypatch.setattr(log_file, "BACKLOG_BYTES_MAX", 200_000)
    os.mkfifo(path := tmp_path / "log")
    with open(os.open(path, os.O_RDWR), "rb") as disk:
        log, before, kept = LogFile(path, 0), LogFile.dropped_lines, []
        for line in _LINES:
            log.append(line)
        while not (notice := re.match(rb"# sixfold: (\d+) lines", line := disk.readline())):
            kept.append(line)
        assert len(kept) >= 200 and kept == _LINES[: len(kept)]
        assert int(notice[1]) == len(_LINES) - len(kept) == LogFile.dropped_lines - before
        log.append(b"again\n")
        assert disk.readline() == b"again\n"


def test_rotation_keeps_the_newest_files(tmp_path, monkeypatch):
    monkeypatch.setattr(log_file, "FILE_BYTES_MAX", 1500)
    log = LogFile(tmp_path / "log", 2)
    for line in _LINES[:7]:
        log.append(line)
        log.flush(60)
    files = sorted(tmp_path.iterdir(), reverse=True)
    assert [each.name for each in files] == ["log.2", "log.1", "log"]
    assert b"".join(each.read_bytes() for each in files) == b"".join(_LINES[2:7])


def test_a_log_is_complete_at_exit(tmp_path):
    program = (
        "import pathlib, sys; from runtime.files.log_file import LogFile;"
        "LogFile(pathlib.Path(sys.argv[1]), 0).append(b'line\\n' * 3_000_000)"
    )
    subprocess.run([sys.executable, "-c", program, tmp_path / "log"], cwd=IMPORT_ROOT, check=True)
    assert (tmp_path / "log").stat().st_size == 15_000_000
