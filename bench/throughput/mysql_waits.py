"""Measures how long MySQL's clients wait: for a reader, for a new writer, for a clone, and for a backtrack."""

import time
from datetime import datetime
from typing import Final

from bench.databases import killed_writer
from bench.databases.cluster_state import Cluster, until
from bench.databases.mysql_side import MySqlSide, SixfoldMySql, ask, connect, first_answer
from bench.databases.sixfold_side import ANSWER_S_MAX
from bench.harness.errors import BenchFailed
from bench.harness.processes import until_idle
from runtime.network.addresses import host_and_port

POLL_EVERY_S: Final = 0.01

_COUNT: Final = "UPDATE bench_seen SET number = number + 1"
_READ: Final = "SELECT number FROM bench_seen"


def set_up(side: MySqlSide) -> None:
    first_answer(
        "CREATE TABLE IF NOT EXISTS bench_seen (id int PRIMARY KEY, number bigint NOT NULL)", side.port
    )
    first_answer("REPLACE INTO bench_seen VALUES (1, 0)", side.port)


def is_set_up(side: MySqlSide) -> bool:
    return bool(first_answer("SHOW TABLES LIKE 'bench_seen'", side.port))


def until_caught_up(side: MySqlSide) -> None:
    """Wait until the reader has caught up with the writer."""
    (host, port), gtids = host_and_port(side.reader()), "SELECT @@gtid_executed"
    until(lambda: first_answer(gtids, port, host) == first_answer(gtids, side.port))


def lags_ms(seconds: int, side: MySqlSide) -> list[float]:
    """Measure the times from the acknowledgement of a commit until the reader shows it, without other load."""
    until_caught_up(side)
    host, port = host_and_port(side.reader())
    found, end_s = list[float](), time.monotonic() + seconds
    with connect(side.port) as writer, connect(port, host) as reader:
        ((number,),) = ask(writer, _READ)
        while not found or time.monotonic() < end_s:
            ask(writer, _COUNT)
            number, began_s = number + 1, time.monotonic()
            while ask(reader, _READ) != [(number,)]:
                if time.monotonic() > began_s + ANSWER_S_MAX:
                    raise BenchFailed(f"the reader of {side.name} does not follow")
            found.append(1000 * (time.monotonic() - began_s))
            time.sleep(POLL_EVERY_S)
    return found


def _until_quiet(side: SixfoldMySql) -> None:
    until(Cluster(side).all_serve)
    until_caught_up(side)
    until_idle(side.pids(), sample_s=0.5)


def failover_s(side: SixfoldMySql) -> float:
    """Measure the time from kill -9 of the writer's instance to the next commit."""
    _until_quiet(side)
    took_s = killed_writer.downtime_s(
        side, Cluster(side).newest().writer, lambda: first_answer(_COUNT, side.port)
    )
    _until_quiet(side)
    return took_s


def clone_s(side: SixfoldMySql) -> float:
    """Measure the time from the start of `sixfold clone` to the first query."""
    _until_quiet(side)
    expected, began_s = first_answer(_READ, side.port), time.monotonic()
    side.command("clone", "timed")
    host, port = host_and_port(side.folder.load().endpoint_of("timed"))
    found = first_answer(_READ, port, host)
    took_s = time.monotonic() - began_s
    if found != expected:
        raise BenchFailed("the clone differs from its source")
    side.command("clusters", "delete", "--yes", "timed")
    return took_s


def backtrack_s(side: SixfoldMySql) -> float:
    """Measure the time from the start of `sixfold backtrack` to the first query."""
    _until_quiet(side)
    expected, before = first_answer(_READ, side.port), datetime.now().astimezone().isoformat()
    first_answer(_COUNT, side.port)
    began_s = time.monotonic()
    side.command("backtrack", before)
    found = first_answer(_READ, side.port)
    took_s = time.monotonic() - began_s
    if found != expected:
        raise BenchFailed(f"the backtrack to {before} did not restore the earlier value")
    _until_quiet(side)
    return took_s
