"""The tables and the clients on three machines: pgbench's TPC-B, and sysbench's `oltp_read_write`.

The clients use the network of the writer's machine, but not its memory. Their traffic therefore crosses no zone.
"""

import os
import re
import subprocess
import tempfile
from collections.abc import Generator, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import psycopg

from bench.databases import pgbench, sysbench
from bench.databases.mysql_side import gtid_replication_at
from bench.databases.side import PROGRAMS, value_of, wal_replication
from bench.harness.commands import failure_line, run, start
from bench.harness.errors import BenchFailed
from bench.harness.lag import Replication
from tests.harness.hosts import Host

CLIENTS: Final = 32
MYSQL_USER: Final = "bench"
"""An account that needs no TLS, because sysbench 1.0 supports TLS only with a client certificate."""

RANGE_SCANS: Final = Path(__file__).with_name("range_scans.sql")

_CONNECT_S_MAX: Final = 120
ACCOUNTS_PER_BRANCH: Final = 100_000
_RANDOM_DIGITS: Final = 64
"""With this many random hexadecimal digits in each row, the accounts compress to about 60 %."""

_PGBENCH_PROGRESS: Final = re.compile(r"progress: [\d.]+ s, ([\d.]+) tps")
_SYSBENCH_PROGRESS: Final = re.compile(r"\[ \d+s \] thds: \d+ tps: ([\d.]+) .* \(ms,99%\): ([\d.]+)")


class Server(NamedTuple):
    """The machine and the SQL port of a writer or a reader."""

    host: Host
    port: int

    @property
    def address(self) -> str:
        return f"{self.host.address}:{self.port}"


class Progress(NamedTuple):
    """What the clients report for one interval. At a fixed rate, latency counts from a transaction's scheduled start."""

    tps: float
    p99_ms: float


class Pgbench:
    """The clients of PostgreSQL. `login` has libpq's keywords for the user and the database."""

    def __init__(self, login: str) -> None:
        self.script: Path | None = None
        """What `work` runs instead of TPC-B."""
        self._login = f"{login} sslmode=require connect_timeout={_CONNECT_S_MAX}"

    def dsn(self, server: Server) -> str:
        return f"host={server.host.address} port={server.port} {self._login}"

    def fill(self, writer: Server, scale: int) -> None:
        self.load_rows(writer, scale)
        self.finish_load(writer)

    def load_rows(self, writer: Server, scale: int) -> None:
        """Replace the tables, and fill them with COPY."""
        dsn = self.dsn(writer)
        run([PROGRAMS / "pgbench", "-i", "--init-steps=dt", "--fillfactor=90", dsn])
        with psycopg.connect(dsn) as connection:
            connection.execute(f"INSERT INTO pgbench_branches SELECT i, 0 FROM generate_series(1, {scale}) i")
            connection.execute(
                f"INSERT INTO pgbench_tellers SELECT i, (i - 1) / 10 + 1, 0 FROM generate_series(1, {10 * scale}) i"
            )
            connection.execute("TRUNCATE pgbench_accounts")  # FREEZE requires it
            with connection.cursor().copy("COPY pgbench_accounts FROM STDIN (FREEZE)") as copy:
                for branch in range(scale):
                    copy.write(_accounts(branch))

    def finish_load(self, writer: Server) -> None:
        """Vacuum and index the tables."""
        dsn = self.dsn(writer)
        run([PROGRAMS / "pgbench", "-i", "--init-steps=vp", dsn], timeout_s=pgbench.FILL_S_MAX)
        with psycopg.connect(dsn, autocommit=True) as connection:
            connection.execute("CHECKPOINT")

    def work(
        self, writer: Server, scale: int, seconds: int, interval_s: int, rate: int, *, by_key: bool = False
    ) -> Generator[Progress, None, None]:
        """Run until the generator is closed, which must happen after `seconds`. `by_key`: only read single rows."""
        words = [str(PROGRAMS / "pgbench"), "--no-vacuum", "--protocol=prepared", f"--client={CLIENTS}"]
        words += [f"--time={seconds + _CONNECT_S_MAX}", f"--progress={interval_s}"]
        words += [f"--rate={rate}"] if rate else []
        words += ["--select-only"] if by_key else []
        words += [f"--file={self.script}", f"--scale={scale}"] if self.script else []
        with tempfile.TemporaryDirectory(prefix="sixfold-pgbench-") as folder:
            words += ["--log", f"--log-prefix={folder}/log", self.dsn(writer)]
            offset = 0
            with _reports(writer.host.in_network(*words), _PGBENCH_PROGRESS) as reports:
                for found in reports:
                    # pgbench buffers its log, so about the last hundred latencies count for the next interval.
                    lines = _whole_lines(next(Path(folder).iterdir()), offset)
                    offset += len(lines)
                    p99_ms = pgbench.latencies_of(lines)[-1] if lines else 1000 * interval_s
                    yield Progress(float(found[1]), p99_ms)

    def wal_position(self, writer: Server) -> int:
        with psycopg.connect(self.dsn(writer), autocommit=True) as connection:
            return int(value_of(connection, "SELECT pg_current_wal_lsn() - '0/0'"))

    def replication(self, writer: Server, reader: Server) -> AbstractContextManager[Replication | None]:
        return wal_replication(self.dsn(writer), self.dsn(reader))


class Sysbench:
    """The clients of MySQL."""

    def fill(self, writer: Server, scale: int) -> None:
        words = [*self._command(writer, scale), f"--threads={sysbench.tables_at(scale).number}"]
        for command in ("cleanup", "prepare"):
            run([*words, command], timeout_s=sysbench.FILL_S_MAX)

    def work(
        self, writer: Server, scale: int, seconds: int, interval_s: int, rate: int, *, by_key: bool = False
    ) -> Generator[Progress, None, None]:
        """Run until the generator is closed, which must happen after `seconds`. `by_key`: only read single rows."""
        words = self._command(writer, scale, sysbench.POINT_SELECT if by_key else sysbench.READ_WRITE)
        words += [f"--threads={CLIENTS}", f"--rate={rate}", "--percentile=99"]
        words += [f"--time={seconds + _CONNECT_S_MAX}", f"--report-interval={interval_s}"]
        words.append("run")
        with _reports(words, _SYSBENCH_PROGRESS) as reports:
            for found in reports:
                yield Progress(float(found[1]), float(found[2]) or 1000 * interval_s)

    def replication(self, writer: Server, reader: Server) -> AbstractContextManager[Replication | None]:
        return gtid_replication_at(writer.address, reader.address, MYSQL_USER)

    def _command(self, writer: Server, scale: int, workload: str = sysbench.READ_WRITE) -> list[str]:
        words = sysbench.command_at(writer.address, MYSQL_USER, workload, sysbench.tables_at(scale))
        return writer.host.in_network(*words)


def _accounts(branch: int) -> str:
    """Return the accounts of a branch as input for COPY. The first branch is 0."""
    fillers = os.urandom(ACCOUNTS_PER_BRANCH * _RANDOM_DIGITS // 2).hex(" ", _RANDOM_DIGITS // 2).split()
    first, middle = branch * ACCOUNTS_PER_BRANCH + 1, f"\t{branch + 1}\t0\t"
    return "".join([f"{number}{middle}{filler}\n" for number, filler in enumerate(fillers, first)])


def _whole_lines(file: Path, offset: int) -> str:
    with file.open("rb") as log:
        log.seek(offset)
        text = log.read().decode()
    return text[: text.rfind("\n") + 1]


@contextmanager
def _reports(words: Sequence[str], pattern: re.Pattern[str]) -> Iterator[Iterator[re.Match[str]]]:
    """Run a program within the block, and yield its matching lines. Its first error or its exit raises BenchFailed."""

    def matches() -> Iterator[re.Match[str]]:
        others = ""
        for line in process.stdout or ():
            if found := pattern.match(line):
                yield found
                continue
            others += line
            if line.startswith(("pgbench: error", "FATAL")):
                break
        raise BenchFailed(f"the clients have stopped: {failure_line(others)}")

    with start(words, errors=subprocess.STDOUT) as process:
        try:
            yield matches()
        finally:
            process.kill()
