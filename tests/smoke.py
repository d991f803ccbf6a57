"""A tour of the installed package: `python tests/smoke.py [ENGINE...]`, in an environment that has only Sixfold.

It imports every module. Then it takes a table through a restart, a reader, a clone, a kill, a backtrack, a backup and
a restore, and checks the rows after each. A traceback or a Python warning in any log fails it.

The data goes below TMPDIR, and the ports begin at PORT. `make smoke` runs it with a chosen Python, and
tests/cluster/test_platforms.py on several file systems.
"""

import importlib
import json
import os
import pkgutil
import re
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
import warnings
from datetime import UTC, datetime
from pathlib import Path

_PORT = int(os.environ.get("PORT", "7440"))
_DEADLINE_S = 600
_NOT_IMPORTED = ("sixfold.__main__", "sixfold.testing.", "sixfold._parts.native._preload")
"""The fixtures need the extra `testing`, and the last one is a library for the engines."""
_COMPLAINT = re.compile(r"Traceback \(most recent call last\)|\b(Deprecation|Runtime|Syntax)Warning\b")

_ROWS = 300 * 300
_TEXT = "concat(md5(concat(id)), md5(concat(-id)), md5(concat(id, 'x')))"
_LOAD = f"""
    INSERT INTO t WITH RECURSIVE s (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM s WHERE i < 299)
    SELECT id, 0, {_TEXT} FROM (SELECT a.i * 300 + b.i AS id FROM s a, s b) ids ORDER BY id"""
_SUMMARY = f"SELECT concat('<', count(*), ' ', sum(id), ' ', sum(id * n), '>') FROM t WHERE words = {_TEXT}"
_SQL = {
    "postgres": {
        "prepare": "CREATE EXTENSION amcheck; ALTER TABLE t SET (fillfactor = 80, autovacuum_enabled = off)",
        "analyze": "VACUUM (FREEZE, ANALYZE) t",
        "flush": "CHECKPOINT",
        "check": "SELECT 'OK' FROM bt_index_check('t_pkey', true) WHERE NOT EXISTS (SELECT FROM verify_heapam('t'))",
    },
    "mysql": {
        "prepare": "ALTER TABLE t STATS_AUTO_RECALC = 0",
        "analyze": "ANALYZE TABLE t",
        "flush": "FLUSH TABLES t FOR EXPORT; UNLOCK TABLES",
        "check": "CHECK TABLE t",
    },
}


def import_everything():
    package = importlib.import_module("sixfold")
    with warnings.catch_warnings():
        warnings.filterwarnings("error", module="sixfold")
        for module in pkgutil.walk_packages(package.__path__, "sixfold."):
            if not module.name.startswith(_NOT_IMPORTED):
                importlib.import_module(module.name)
    missing = importlib.import_module("sixfold._parts.native").missing()
    assert missing.keys() <= {"libssl", "libcrypto"}, missing  # some builds of Python hide these


class Deployment:
    """A data directory, driven through the installed command."""

    def __init__(self, engine, folder):
        self.engine, self.folder = engine, folder

    def run(self, *words, check=True):
        print(f"{time.strftime('%X')} {self.engine}: sixfold {' '.join(' '.join(words).split())}", flush=True)
        done = subprocess.run(
            [Path(sys.executable).with_name("sixfold"), *words],
            cwd=self.folder.parent,
            env={**os.environ, "SIXFOLD_DIR": str(self.folder), "PYTHONWARNINGS": "default"},
            capture_output=True,
            text=True,
            timeout=_DEADLINE_S,
        )
        assert not (check and done.returncode) and not _COMPLAINT.search(done.stderr), (
            done.stdout + done.stderr
        )
        return done.stdout

    def status(self):
        return json.loads(self.run("status", "--json", check=False))

    def until(self, condition):
        """Wait until the condition holds for the status."""
        deadline = time.monotonic() + _DEADLINE_S
        while not condition(status := self.status()):
            assert time.monotonic() < deadline, status
            time.sleep(1)

    def do(self, step):
        return self.run("sql", _SQL[self.engine][step])

    def expect(self, rows, *where):
        """Compare the table with `rows`, which has the column n by ID."""
        wanted = f"<{len(rows)} {sum(rows)} {sum(id * n for id, n in rows.items())}>"
        assert wanted in (found := self.run("sql", *where, _SUMMARY)), f"expected {wanted}, but got {found}"


def _get(url):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60) as reply:
        return reply.read().decode()


def _redo_of_db1():
    """Return the table pages that it has logged, those of them that were logged whole, and the bytes of redo."""
    metrics = _get(f"http://127.0.0.11:{_PORT + 40}/metrics")
    names = "table_pages_logged", "table_pages_logged_whole", "redo_bytes"
    return [float(re.search(rf"(?m)^sixfold_{name}_total.* (\S+)$", metrics)[1]) for name in names]


def _update_sparsely(main, rows):
    """Change a row or two in each block. The old blocks are in the local cache, so only differences are logged."""
    before = _redo_of_db1()
    main.run("sql", "UPDATE t SET n = 1 WHERE id % 60 = 0")
    rows.update(dict.fromkeys(range(0, _ROWS, 60), 1))
    main.do("flush")
    pages, whole, size = (now - then for now, then in zip(_redo_of_db1(), before, strict=True))
    print(said := f"{whole:.0f} of {pages:.0f} pages were logged whole, in {size / 1024:.0f} KiB of redo")
    assert pages > 1000 and whole < pages / 4 and size < pages * 1024, said


def tour(main, restored):
    rows, backup = dict.fromkeys(range(_ROWS), 0), str(main.folder.with_name("backup"))
    main.run("up", "--detach", "--engine", main.engine, "--gateway", "--base-port", str(_PORT))
    main.run("sql", "CREATE TABLE t (id int PRIMARY KEY, n int, words varchar(100))")
    main.do("prepare")
    main.run("sql", _LOAD)
    main.do("analyze")
    main.run("down")  # the pages leave memory, as those of a large database do
    main.run("up", "--detach")

    main.run("instances", "add")  # it borrows from the writer's local cache, and so does the clone
    main.expect(rows, "--reader")
    main.run("clone", "copy")
    main.expect(rows, "--cluster", "copy")
    main.run("sql", "--cluster", "copy", "DELETE FROM t WHERE id < 100")
    _update_sparsely(main, rows)
    main.expect(rows)

    main.run("backups", "enable", backup)
    moment = datetime.now(UTC).isoformat()
    main.run("sql", "DELETE FROM t WHERE id < 1000")
    main.run("faults", "kill", "az1")
    main.until(lambda status: status["writer"] == "db2")
    main.run("faults", "restart", "az1")
    main.expect({id: n for id, n in rows.items() if id >= 1000})
    main.run("backtrack", moment)
    main.expect(rows)

    main.run("sql", "UPDATE t SET n = 2 WHERE id = 4711")
    rows[4711] = 2
    assert "name=copy" in main.run("security", "audit", "--json")
    assert "<html" in _get(f"http://127.0.0.1:{_PORT + 17}/")
    main.run("backups", "show", "--wait")  # `down` waits only a few seconds for the upload
    main.run("down")
    restored.run("restore", "--from", backup, "restored", "--base-port", str(_PORT))
    restored.expect(rows)
    assert "OK" in restored.do("check")


def check_logs(work):
    logs = [file for file in work.glob("*/*/log/*") if file.is_file()]
    found = [(file, _COMPLAINT.search(file.read_text(errors="replace"))) for file in logs]
    complaints = [f"{file}:\n{it.string[it.start() :][:3000]}" for file, it in found if it]
    assert logs and not complaints, "\n".join(complaints)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # the deployments must still be stopped
    import_everything()
    for engine in sys.argv[1:] or _SQL:
        with tempfile.TemporaryDirectory() as work:
            os.chmod(work, 0o755)
            deployments = [Deployment(engine, Path(work, name)) for name in ("first", "second")]
            try:
                tour(*deployments)
            finally:
                for each in deployments:
                    each.run("down")
                check_logs(Path(work))
    print(f"The smoke test passed on Python {sys.version.split()[0]}.")
