"""Rows in temporary files reach no disk in plaintext."""

import os
import subprocess
import tempfile
from contextlib import closing, suppress
from pathlib import Path

from runtime.files.temporary import Spool, memory_file, path_of


def test_a_spool_returns_its_records_and_stores_them_encrypted(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    records, stored = [b"", *(b"card\n%d" % each for each in range(5000))], b""
    with closing(Spool(memory_bytes=100)) as spool:
        spool.extend(records)
        assert list(spool) == list(spool) == records
        for link in Path("/proc/self/fd").iterdir():
            with suppress(FileNotFoundError):
                stored += link.read_bytes() if os.readlink(link).startswith(str(tmp_path)) else b""
    assert len(stored) > sum(map(len, records)) and b"card\n" not in stored


def test_a_child_opens_a_file_in_memory_by_its_path():
    with memory_file() as file:
        file.write(b"card")
        assert subprocess.check_output(["cat", path_of(file)]) == b"card"
