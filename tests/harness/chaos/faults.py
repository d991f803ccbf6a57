"""The random faults of processes, disks and the network. injector.py schedules them, and says how they may overlap."""

import os
import random
import signal
import threading
import time
from typing import Any, Final

from tests.harness.chaos.base_cluster import BaseCluster, health_problems
from tests.harness.chaos.injector import Fault, FaultInjector
from tests.harness.chaos.namespace_cluster import CONTROL, COPY, INSTANCES, REPLACE_AFTER_S
from tests.harness.chaos.network import FROM_HOST, TO_HOST
from tests.harness.dialects import ERRORS
from tests.harness.ledger import read_transfers
from tests.harness.waiting import WaitTimeout, wait_until

_DELAY_S: Final = (0.05, 0.1, 0.2, 0.5)
_LOSS: Final = (0.02, 0.1, 0.3)
_DRAINED_S: Final = (5.0, 20.0)
_UNDRAINED_S_MAX: Final = 50.0
_AWAY_S: Final = (REPLACE_AFTER_S + 3.0, REPLACE_AFTER_S + 10.0)
_HEALTHY_S_MAX: Final = 15.0
_ALIKE_S_MAX: Final = 5.0
_CONVERGED_S_MAX: Final = 20.0
_SCRUB_POLL_S: Final = 0.3
_FLIP_BYTES: Final = 16
_COPY_S_MAX: Final = 60.0
_BACK_S_MAX: Final = 100.0


def node_dies(m: FaultInjector) -> bool:
    return m.keep_down([m.some_node()], m.rng.choice((0.0, 0.5, 3.0)))


def zone_dies(m: FaultInjector) -> bool:
    return m.keep_down(m.some_zone(), m.rng.choice((0.0, 1.0, 5.0)))


def zone_and_one_more_die(m: FaultInjector) -> bool:
    zone = m.some_zone()
    other = m.rng.choice([name for name in m.cluster.zones if name not in zone])
    return m.keep_down([*zone, other], m.rng.choice((0.0, 1.0, 4.0)))


def everything_dies(m: FaultInjector) -> bool:
    return m.keep_down([*m.cluster.zones, CONTROL, *INSTANCES], m.rng.choice((0.0, 1.0)))


def writer_dies(m: FaultInjector) -> bool:
    return m.keep_down([m.cluster.writer()], m.rng.choice((0.0, 0.5, 3.0)))


def writer_dies_half_heard(m: FaultInjector) -> bool:
    """The writer's last records reach only one or two nodes, which are down while the next writer recovers."""
    writer = m.cluster.writer()
    heard = m.rng.sample(list(m.cluster.zones), m.rng.choice((1, 2)))
    m.about(writer, "by", *heard)
    # Gossip must not reach the other nodes either.
    undoes = [m.cluster.network.cut([writer, *heard], name) for name in m.cluster.zones if name not in heard]
    m.wait(m.rng.uniform(0.5, 2.0))
    for name in (writer, *heard):
        m.machine(name).keep_down()
    for undo in undoes:
        undo()
    m.machine(writer).allow_start()
    m.wait(m.rng.uniform(2.0, 5.0))
    for name in heard:
        m.machine(name).allow_start()
    return True


def control_dies(m: FaultInjector) -> bool:
    return m.keep_down([CONTROL], m.rng.choice((0.0, 2.0, 8.0)))


def node_stays_away(m: FaultInjector) -> bool:
    """The node is down for longer than the replacement timeout, so the spare node takes its place."""
    return m.keep_down([m.some_node()], m.rng.uniform(*_AWAY_S))


def node_is_drained(m: FaultInjector) -> bool:
    """The node's segments move to the spare node for a while, and then the drain is undone."""
    name = m.some_node()
    m.about(name)
    if m.cluster.drain(name) is None:
        return False
    m.wait(m.rng.uniform(*_DRAINED_S))
    assert m.cluster.until(lambda: m.cluster.drain(name, undo=True) is not None, _UNDRAINED_S_MAX)
    return True


def writer_is_replaced_while_it_lives(m: FaultInjector) -> bool:
    """The control plane promotes another instance. The writer may be frozen, or reach only its clients."""
    writer, hindrance = m.cluster.writer(), m.rng.choice(("", "paused", "cut off"))
    undoes = []
    if hindrance == "paused":
        m.machine(writer).send(signal.SIGSTOP)
        undoes.append(lambda: m.machine(writer).send(signal.SIGCONT))
    elif hindrance == "cut off":
        others = [name for name in (*m.cluster.zones, CONTROL, *INSTANCES) if name != writer]
        undoes.append(m.cluster.network.cut(others, writer))
    successor = m.cluster.fail_over()
    m.about(writer, hindrance, "to", successor or "nobody")
    m.for_a_while_then(*undoes)
    return successor is not None


def reader_dies(m: FaultInjector) -> bool:
    writer = m.cluster.writer()
    return m.keep_down([name for name in INSTANCES if name != writer], m.rng.choice((0.0, 0.5, 3.0)))


def engine_dies(m: FaultInjector) -> bool:
    """Kill the engine's main process or another one, but not the instance."""
    name, kind = m.rng.choice(list(INSTANCES)), m.rng.choice(list(m.cluster.dialect.PROCESSES.values()))
    m.about(name, kind.__name__)
    instance = m.machine(name).pid
    victims = kind(instance) if instance is not None else []
    if not victims:
        return False
    try:
        os.kill(m.rng.choice(victims), signal.SIGKILL)
    except ProcessLookupError:
        return False
    return True


def node_is_paused(m: FaultInjector) -> bool:
    return m.pause(m.some_node())


def writer_is_paused(m: FaultInjector) -> bool:
    return m.pause(m.cluster.writer())


def control_is_paused(m: FaultInjector) -> bool:
    return m.pause(CONTROL)


def host_hears_nothing(m: FaultInjector) -> bool:
    """Drop all frames to the host, or all frames from it."""
    name = m.rng.choice([*m.cluster.zones, CONTROL, *INSTANCES])
    direction = m.rng.choice((TO_HOST, FROM_HOST))
    m.about(name, direction)
    return m.for_a_while_then(m.cluster.network.lose(name, direction))


def frames_are_lost(m: FaultInjector) -> bool:
    names = m.rng.sample([*m.cluster.zones, CONTROL, *INSTANCES], m.rng.randint(1, 3))
    loss = m.rng.choice(_LOSS)
    m.about(*names, f"{loss:.0%}")
    return m.for_a_while_then(*(m.cluster.network.lose(name, FROM_HOST, loss) for name in names))


def frames_are_late(m: FaultInjector) -> bool:
    names = m.rng.sample([*m.cluster.zones, CONTROL, *INSTANCES], m.rng.randint(1, 3))
    delay_s = m.rng.choice(_DELAY_S)
    m.about(*names, f"{1000 * delay_s:.0f} ms")
    return m.for_a_while_then(*(m.cluster.network.delay(name, delay_s) for name in names))


def zone_is_cut_off(m: FaultInjector) -> bool:
    """From the other nodes, the control plane and the writers: in one direction or both."""
    zone = m.some_zone()
    others = [name for name in (*m.cluster.zones, CONTROL, *INSTANCES) if name not in zone]
    directions = m.rng.choice(("in", "out", "both"))
    m.about(*zone, directions)
    undoes = []
    if directions != "out":
        undoes += [m.cluster.network.cut(others, name) for name in zone]
    if directions != "in":
        undoes += [m.cluster.network.cut(zone, name) for name in others]
    return m.for_a_while_then(*undoes)


def writer_is_cut_off_from_nodes(m: FaultInjector) -> bool:
    """From all or some, in one direction or both. Its clients still reach it."""
    writer, network = m.cluster.writer(), m.cluster.network
    nodes = m.rng.sample(list(m.cluster.zones), m.rng.randint(3, len(m.cluster.zones)))
    directions = m.rng.choice(("in", "out", "both"))
    m.about(writer, *nodes, directions)
    undoes = [network.cut(nodes, writer)] if directions != "out" else []
    if directions != "in":
        undoes += [network.cut([writer], node) for node in nodes]
    return m.for_a_while_then(*undoes)


def disk_is_full(m: FaultInjector) -> bool:
    name = m.some_node()
    m.about(name)
    m.needs_restart.add(name)
    m.machine(name).fill_disk()
    m.for_a_while()
    m.machine(name).free_disk()
    return True


def bytes_rot(m: FaultInjector) -> bool:
    """Corrupt one layer or hot log of a running or stopped node. A scrub finds corruption that no read has hit."""
    name, is_down = m.some_node(), m.rng.random() < 0.5
    if not _is_healthy(m):
        return False
    with m.gate.closed():
        if not _is_converged(m):
            return False
        if is_down:
            m.machine(name).keep_down()
        try:
            kinds = m.machine(name).data_files()
            if not kinds:
                m.about(name, "has no data")
                return False
            file = m.rng.choice(m.rng.choice(kinds))
            m.damaged = name
            offset = m.rng.randrange(len(file.read_bytes().rstrip(b"\0")) or 1)  # not in the zeros ahead
            m.about(name, file.name, f"at {offset} of {file.stat().st_size}", "down" if is_down else "")
            _flip(m.rng, str(file), offset)
        finally:
            if is_down:
                m.machine(name).allow_start()
    threading.Thread(
        target=_scrub_until_repaired, args=(m, name, m.rng.uniform(1.0, 5.0)), daemon=True
    ).start()
    return True


def disk_is_emptied(m: FaultInjector) -> bool:
    """The node comes back with nothing."""
    name = m.some_node()
    if not _is_healthy(m):
        return False
    with m.gate.closed():
        if not _is_converged(m):
            return False
        m.about(name)
        m.machine(name).keep_down()
        m.machine(name).empty_disk()
        m.machine(name).allow_start()
    return True


def cluster_is_backtracked(m: FaultInjector) -> bool:
    """Backtrack to a time when the clients were idle: their commits stay, and a later row disappears."""
    with m.gate.closed():
        quiet_us = time.time_ns() // 1000
        try:
            with m.cluster.connect() as connection:
                connection.execute("INSERT INTO later VALUES (%s)", (quiet_us,))
        except ERRORS:
            m.about("nobody writes")
            return False
        if not m.cluster.backtrack(quiet_us):
            return False
        # Until then the clients would write to the abandoned history.
        assert m.cluster.until(lambda: _is_gone(m, quiet_us), _BACK_S_MAX), "a backtrack does not end"
    return True


def _is_gone(m: FaultInjector, row: int) -> bool:
    try:
        with m.cluster.connect() as connection:
            return connection.execute("SELECT 1 FROM later WHERE id = %s", (row,)).fetchone() is None
    except ERRORS:
        return False


def cluster_is_cloned(m: FaultInjector) -> bool:
    """A clone has every commit that was acknowledged before the request. It is deleted afterwards."""
    with m.copying:
        if m.is_over:
            return False
        known = m.ledger.known()
        if happened := m.cluster.clone():
            m.machine(COPY).allow_start()
            if not m.cluster.until(lambda: _check_clone(m, known), _COPY_S_MAX):
                m.about("it did not answer in time")
            m.machine(COPY).keep_down()
            m.machine(COPY).empty_disk()
        assert m.cluster.until(m.cluster.delete_clone, _UNDRAINED_S_MAX), "a copy cannot be deleted"
        return happened


def _check_clone(m: FaultInjector, known: set[int]) -> bool:
    """Compare the clone with the acknowledged commits. Returns False if it does not answer."""
    try:
        with m.cluster.connect(COPY) as connection:
            seen, half = read_transfers(connection)
            half += m.cluster.dialect.check(connection) if m.cluster.dialect.CHECK_IS_QUICK else []
    except ERRORS:
        return m.is_over
    m.about(f"{len(seen)} rows")
    m.violations += [f"a copy: {each}" for each in half]
    m.violations += [f"a copy lacks {sorted(known - seen)}"] if known - seen else []
    return True


def _is_healthy(m: FaultInjector) -> bool:
    """Wait for a healthy cluster while the clients run. The reason for a failure goes into the fault's record."""
    if m.damaged:
        m.about(f"{m.damaged} is not known to be repaired")
    elif not m.cluster.until(m.cluster.is_healthy, _HEALTHY_S_MAX):
        status = m.cluster.status()
        m.about("; ".join(health_problems(status)) if status else "the control plane does not answer")
    else:
        return True
    return False


def _is_converged(m: FaultInjector) -> bool:
    """Wait until all segments have caught up, while the clients are idle."""
    if m.cluster.until(m.cluster.is_converged, _ALIKE_S_MAX):
        return True
    m.about("the copies do not become alike")
    return False


def _flip(rng: random.Random, file: str, offset: int) -> None:
    with open(file, "r+b", buffering=0) as opened:
        opened.seek(offset)
        found = opened.read(_FLIP_BYTES)
        opened.seek(offset)
        opened.write(bytes(byte ^ rng.randint(1, 255) for byte in found))


def _scrub_until_repaired(m: FaultInjector, name: str, after_s: float) -> None:
    """After a delay, scrub the node until it has checked all its data and has nothing left to repair."""
    m.wait(after_s)
    while not m.is_over:
        # A scrub may have been running already. The second one certainly began after the corruption.
        scrubbed = all(scrub(m.cluster, name) is not None for _ in range(2))
        if scrubbed and m.cluster.until(m.cluster.is_healthy, _CONVERGED_S_MAX):
            m.damaged = ""
            return


def scrub(cluster: BaseCluster, name: str) -> list[str] | None:
    """Scrub the node and return the findings; None if the scrub does not finish in time."""
    number = cluster.scrub(name, start=True).get("number", 0)

    def finished_report() -> dict[str, Any] | None:
        report = cluster.scrub(name, start=False)
        return report if report.get("number", 0) >= number > 0 and not report["running"] else None

    try:
        report = wait_until(finished_report, "the scrub", cluster.SCRUB_S_MAX, _SCRUB_POLL_S)
    except WaitTimeout:
        return None
    return [str(each) for each in report["found"]]


ALONE: Final = (bytes_rot, disk_is_emptied, cluster_is_backtracked)
"""The clients are idle during these faults."""

FAULTS: Final[list[tuple[Fault, float]]] = [
    (node_dies, 4),
    (zone_dies, 2),
    (zone_and_one_more_die, 2),
    (everything_dies, 1),
    (writer_dies, 3),
    (writer_dies_half_heard, 3),
    (reader_dies, 1),
    (engine_dies, 3),
    (writer_is_replaced_while_it_lives, 3),
    (control_dies, 2),
    (node_stays_away, 3),
    (node_is_drained, 2),
    (node_is_paused, 3),
    (writer_is_paused, 2),
    (control_is_paused, 1),
    (host_hears_nothing, 3),
    (frames_are_lost, 2),
    (frames_are_late, 2),
    (zone_is_cut_off, 2),
    (writer_is_cut_off_from_nodes, 3),
    (disk_is_full, 2),
    (bytes_rot, 4),
    (disk_is_emptied, 3),
    (cluster_is_backtracked, 2),
    (cluster_is_cloned, 2),
]
