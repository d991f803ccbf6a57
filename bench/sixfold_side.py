"""A Sixfold cluster of our own: started, stopped and hurt through its command line, as a user would."""

import sys
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import mean
from typing import Any, Final

import psycopg
from prometheus_client.parser import text_string_to_metric_families

from bench.commands import run
from bench.errors import BenchFailed
from bench.side import dsn_of
from launcher import pids
from launcher.local_cluster import ClusterFolder
from volume.database import Login

REPOSITORY: Final = Path(__file__).resolve().parent.parent
BASE_PORT: Final = 26440
"""Away from a cluster that somebody uses, and from the ones of the tests."""

METRICS_S_MAX: Final = 10.0
ANSWER_S_MAX: Final = 120.0
LOOK_EVERY_S: Final = 0.02


class SixfoldSide:
    def __init__(self, folder: Path, base_port: int, shared_buffers: str, code: Path = REPOSITORY) -> None:
        self.name = "Sixfold" if code == REPOSITORY else "before"
        self._code = code
        self.folder = ClusterFolder(folder)
        self.dsn = dsn_of(base_port, Login().user, Login().database)
        self._options = ("--base-port", str(base_port), "--set", f"shared_buffers={shared_buffers}")

    def up(self, readers: int = 0, *options: str) -> None:
        self.command("up", "--detach", f"--readers={readers}", *self._options, *options)

    def command(self, *words: str) -> None:
        """One `sixfold` command on this cluster."""
        python = ("env", f"PYTHONPATH={self._code}", sys.executable)
        run([*python, "-m", "sixfold", *words, "--dir", str(self.folder.path)], cwd=self._code)

    def down(self) -> None:
        if self.folder.exists():
            self.command("down")

    def connect(self) -> "psycopg.Connection[Any]":
        """A connection, as soon as the database accepts one and runs a statement on it."""
        give_up_at = time.monotonic() + ANSWER_S_MAX
        while True:
            try:
                connection = psycopg.connect(self.dsn, autocommit=True)
                connection.execute("SELECT 1")
                return connection
            except psycopg.Error as error:
                if time.monotonic() >= give_up_at:
                    raise BenchFailed(f"Sixfold does not answer: {error}") from error
                time.sleep(LOOK_EVERY_S)

    def pids(self) -> list[int]:
        ids = [process.id for process in self.folder.load().processes]
        return [alive.pid for id in ids if (alive := pids.find(self.folder, id)) is not None]

    def log_bytes(self) -> float:
        nodes = [process for process in self.folder.load().processes if process.role == "storage"]
        return mean(_metric(node.metrics, "sixfold_log_bytes_total") for node in nodes)


def _metric(address: str, name: str) -> float:
    url = f"http://{address}/metrics"
    try:
        with urllib.request.urlopen(url, timeout=METRICS_S_MAX) as answer:
            text = answer.read().decode()
    except OSError as error:
        raise BenchFailed(f"read {url}: {error}") from error
    return sum(
        sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
        if sample.name == name
    )


@contextmanager
def sixfold_side(
    folder: Path, base_port: int, shared_buffers: str, code: Path = REPOSITORY
) -> Iterator[SixfoldSide]:
    """A cluster that the caller starts. It is stopped when the block is left."""
    side = SixfoldSide(folder, base_port, shared_buffers, code)
    try:
        yield side
    finally:
        side.down()
