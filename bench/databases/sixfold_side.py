"""A Sixfold deployment that a benchmark controls through the command line, as a user would."""

import json
import shutil
import sys
import time
import urllib.request
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import cached_property
from pathlib import Path
from statistics import mean
from typing import Any, Final

import psycopg
from prometheus_client.parser import text_string_to_metric_families
from psycopg.conninfo import make_conninfo

from bench.databases.side import dsn_of, wal_replication
from bench.harness import private_network
from bench.harness.commands import run
from bench.harness.errors import BenchFailed
from bench.harness.lag import Replication
from bench.harness.processes import ProcessClass
from bench.harness.sample import Commits
from cluster.deployment_spec import ProcessSpec
from cluster.engine import Login
from runtime import pids
from runtime.data_directory import DataDirectory
from runtime.network.addresses import host_and_port

REPOSITORY: Final = Path(__file__).resolve().parents[2]
BASE_PORT: Final = 26440
"""This differs from the default ports, and from those of the tests."""

FULL_CACHE_MIB: Final = 4096
PAGES_READ: Final = "sixfold_pages_read_total"

METRICS_S_MAX: Final = 10.0
ANSWER_S_MAX: Final = 120.0
POLL_EVERY_S: Final = 0.02


class SixfoldSide:
    """A deployment in `folder` that runs the checkout `code`. Its processes inherit the environment."""

    def __init__(self, folder: Path, base_port: int, shared_buffers: str, code: Path = REPOSITORY) -> None:
        self.name = "Sixfold" if code == REPOSITORY else "before"
        self._code = code
        own = code / ".venv/bin/python"
        self._python = str(own) if code != REPOSITORY and own.exists() else sys.executable
        self.folder = DataDirectory(folder)
        self.dsn = dsn_of(base_port, Login().user, Login().database)
        self._options = ("--base-port", str(base_port), "--set", f"shared_buffers={shared_buffers}")

    def up(self, readers: int = 0, *options: str) -> None:
        self.command("up", "--detach", f"--readers={readers}", *self._options, *options)

    def up_secure(self, readers: int, *options: str) -> None:
        """Start with TLS and encryption at rest, in the private network. Clients connect to the writer itself."""
        key, passfile = (self.folder.path.with_suffix(each) for each in (".key", ".pgpass"))
        self.up(readers, "--listen", private_network.ADDRESS, "--master-key-file", str(key), *options)
        passfile.touch(0o600)
        passfile.write_text(f"*:*:*:*:{self.folder.password_file.read_text().strip()}\n")
        self.dsn = make_conninfo(self.dsn, passfile=str(passfile), sslmode="require")
        self.dsn = self._dsn_of(self._instances["writer"])

    def command(self, *words: str) -> str:
        """Run a `sixfold` command on this deployment, and return its output."""
        python = ("env", f"PYTHONPATH={self._code}", self._python)
        return run([*python, "-m", "sixfold", *words, "--dir", str(self.folder.path)], cwd=self._code)

    def down(self) -> None:
        vars(self).pop("_instances", None)  # another instance may be the writer after the next start
        if self.folder.exists():
            self.command("down")

    def cache_options(self, mib: int | None = None) -> list[str]:
        """Return the options of `up` for a local cache of this size. None undoes the size that an earlier turn has saved."""
        if mib is None and self.folder.exists() and self.folder.load().local_cache_mib is not None:
            mib = FULL_CACHE_MIB
        return [] if mib is None else [f"--local-cache={mib}MiB" if mib else "--local-cache=off"]

    def delete_local_caches(self) -> None:
        """Delete the local cache of each instance. The deployment must be stopped."""
        for each in self.folder.load().instances if self.folder.exists() else ():
            shutil.rmtree(self.folder.data_dir(each.id) / "cache", ignore_errors=True)

    def connect(self, database: str | None = None) -> "psycopg.Connection[Any]":
        """Return a connection, as soon as the database accepts one and runs a statement on it."""
        deadline_s = time.monotonic() + ANSWER_S_MAX
        while True:
            try:
                connection = psycopg.connect(self.dsn, dbname=database, autocommit=True)
                connection.execute("SELECT 1")
                return connection
            except psycopg.Error as error:
                if time.monotonic() >= deadline_s:
                    raise BenchFailed(f"Sixfold does not answer: {error}") from error
                time.sleep(POLL_EVERY_S)

    def pids(self) -> list[int]:
        ids = self.folder.load().ids
        return [alive.pid for id in ids if (alive := pids.find(self.folder, id)) is not None]

    def log_bytes(self) -> float:
        return mean(self._of_nodes("sixfold_log_bytes_total"))

    def backlog(self) -> float:
        return max(self._of_nodes("sixfold_compaction_backlog"))

    def _of_nodes(self, metric: str) -> list[float]:
        return [metrics_at(node.metrics).get(metric, 0.0) for node in self.folder.load().of_role("storage")]

    @cached_property
    def _instances(self) -> dict[str, ProcessSpec]:
        """One instance of each role. It is read once, so it is wrong after a failover."""
        spec, status = self.folder.load(), json.loads(self.command("status", "--json"))
        return {each["role"]: spec.process(each["id"]) for each in status["instances"]}

    def _dsn_of(self, instance: ProcessSpec) -> str:
        host, port = host_and_port(instance.sql)
        return make_conninfo(self.dsn, host=host, port=port)

    def classes(self, writer: str = "") -> dict[int, ProcessClass]:
        spec = self.folder.load()
        by_id = (
            dict.fromkeys(spec.ids, ProcessClass.OTHERS)
            | {each.id: ProcessClass.STORAGE_NODES for each in spec.of_role("storage")}
            | {each.id: ProcessClass.READER_INSTANCE for each in spec.instances}
            | {writer or self._instances["writer"].id: ProcessClass.WRITER_INSTANCE}
        )
        return {alive.pid: kind for id, kind in by_id.items() if (alive := pids.find(self.folder, id))}

    def writer_metrics(self, writer: str = "") -> dict[str, float]:
        return metrics_at(
            (self.folder.load().process(writer) if writer else self._instances["writer"]).metrics
        )

    def commits(self) -> Commits | None:
        found = self.writer_metrics()
        fast_path = found.get("sixfold_fast_path_commits_total")
        return None if fast_path is None else Commits(found["sixfold_commits_total"], fast_path)

    def replication(self) -> AbstractContextManager[Replication | None]:
        reader = self._instances.get("reader")
        return wal_replication(self.dsn, self._dsn_of(reader) if reader else None)


def metrics_at(address: str) -> dict[str, float]:
    """Return the value of each metric of a process, summed over its labels."""
    url, without_proxy = f"http://{address}/metrics", urllib.request.ProxyHandler({})
    try:
        with urllib.request.build_opener(without_proxy).open(url, timeout=METRICS_S_MAX) as answer:
            text = answer.read().decode()
    except OSError as error:
        raise BenchFailed(f"read {url}: {error}") from error
    found: dict[str, float] = {}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            found[sample.name] = found.get(sample.name, 0.0) + sample.value
    return found


@contextmanager
def sixfold_side(
    folder: Path, base_port: int, shared_buffers: str, code: Path = REPOSITORY
) -> Iterator[SixfoldSide]:
    """Yield a deployment that the caller starts. It is stopped when the block is left."""
    side = SixfoldSide(folder, base_port, shared_buffers, code)
    try:
        yield side
    finally:
        side.down()
