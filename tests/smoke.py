"""A smoke test of the installed package: `python tests/smoke.py`, in an environment that has only Sixfold.

It imports every module, then drives both engines through the command line. A process that logs a traceback or a
Python warning fails the test. `make smoke` runs it with a chosen Python.
"""

import importlib
import os
import pkgutil
import re
import signal
import subprocess
import sys
import tempfile
import urllib.request
import warnings
from pathlib import Path

_PORT = int(os.environ.get("PORT", "7440"))
_NOT_IMPORTED = ("sixfold.__main__", "sixfold.testing.", "sixfold._parts.native._preload")
"""The fixtures need the extra `testing`, and the last one is a library for the engines."""
_COMPLAINT = re.compile(r"Traceback \(most recent call last\)|\b(Deprecation|Runtime|Syntax)Warning\b")


def import_everything():
    package = importlib.import_module("sixfold")
    with warnings.catch_warnings():
        warnings.filterwarnings("error", module="sixfold")
        for module in pkgutil.walk_packages(package.__path__, "sixfold."):
            if not module.name.startswith(_NOT_IMPORTED):
                importlib.import_module(module.name)


def drive(engine, work):
    def run(*words, dir="first"):
        print(f"{engine}: sixfold {' '.join(words)}", flush=True)
        environment = {**os.environ, "SIXFOLD_DIR": str(work / dir), "PYTHONWARNINGS": "default"}
        command = [Path(sys.executable).with_name("sixfold"), *words]
        done = subprocess.run(command, cwd=work, env=environment, capture_output=True, text=True, timeout=600)
        assert done.returncode == 0 and not _COMPLAINT.search(done.stderr), done.stdout + done.stderr
        return done.stdout

    backup, rows = str(work / "backup"), "SELECT sum(a) FROM t"
    try:
        run("up", "--detach", "--engine", engine, "--readers", "1", "--gateway", "--base-port", str(_PORT))
        run("sql", "CREATE TABLE t (a int PRIMARY KEY); INSERT INTO t VALUES (4700), (11)")
        run("backups", "enable", backup)
        run("failover")
        run("clone", "copy")
        assert "4711" in run("sql", "--cluster", "copy", rows)
        assert '"writer": "db2"' in run("status", "--json")
        assert "name=copy" in run("security", "audit", "--json")
        with urllib.request.urlopen(f"http://127.0.0.1:{_PORT + 17}/", timeout=60) as console:
            assert b"<html" in console.read()
        run("down")
        run("restore", "--from", backup, "restored", "--base-port", str(_PORT), dir="second")
        assert "4711" in run("sql", rows, dir="second")
    finally:
        run("down")
        run("down", dir="second")
    logs = [file for pattern in ("*.stderr", "*.log") for file in work.glob(f"*/*/log/{pattern}")]
    complaints = {file: text for file in logs if _COMPLAINT.search(text := file.read_text(errors="replace"))}
    assert logs and not complaints, "\n".join(f"{file}:\n{text[-3000:]}" for file, text in complaints.items())


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # the deployments must still be stopped
    import_everything()
    for engine in sys.argv[1:] or ("postgres", "mysql"):
        with tempfile.TemporaryDirectory() as work:
            os.chmod(work, 0o755)
            drive(engine, Path(work))
    print(f"The smoke test passed on Python {sys.version.split()[0]}.")
