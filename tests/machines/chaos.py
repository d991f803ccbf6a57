"""`python -m tests.machines.chaos --minutes 5`: whole machines are killed, cut off and paused under load, and
their disks stall and slow down.

Three machines with TLS and etcd; clients and checkers are those of tests/harness/chaos. Needs root, `ip`, `tc` and `cc`.
"""

import argparse
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Final

from cluster.engine import EngineName
from tests.harness.chaos.injector import FaultInjector, Faults
from tests.harness.chaos.runner import read_options, run_chaos
from tests.harness.chaos.setup import is_complete
from tests.harness.disks import CLOUD_DISK, FAST_DISK, DiskLimits
from tests.harness.hosts import Host
from tests.machines.three_machines import ThreeMachines

Loss = Callable[[ThreeMachines, list[Host]], AbstractContextManager[None]]

_OUTPUTS: Final = {
    EngineName.POSTGRES: "build/chaos-machines",
    EngineName.MYSQL: "build/chaos-machines-mysql",
}
_SEGMENT_SIZE: Final = "32MiB"
"""The database has several groups."""
_COMPLETE_S_MAX: Final = 90.0
_RECOVERS_S_MAX: Final = 60.0
_COMMITS: Final = 20
_DISK_FAULT_S: Final = (2.0, 5.0, 15.0, 30.0)
_SLOW_DISKS: Final = (CLOUD_DISK, DiskLimits(50, 6e6, 0.001), DiskLimits(latency_s=0.2))


# Ways to lose machines, for the time of a block


def killed(cluster: ThreeMachines, victims: list[Host]) -> AbstractContextManager[None]:
    return cluster.down(victims)


@contextmanager
def without_power(cluster: ThreeMachines, victims: list[Host]) -> Iterator[None]:
    """The machines vanish, and their peers get no TCP reset."""
    undoes = [host.cut() for host in victims]
    with cluster.down(victims):
        yield
        for undo in undoes:
            undo()


@contextmanager
def cut_off(_cluster: ThreeMachines, victims: list[Host]) -> Iterator[None]:
    with ExitStack() as repairing:
        for host in victims:
            repairing.callback(host.cut())
        yield


@contextmanager
def cut_off_but_for_clients(cluster: ThreeMachines, victims: list[Host]) -> Iterator[None]:
    """An old writer or leader there can still be asked, and must not answer."""
    with ExitStack() as repairing:
        for host in victims:
            repairing.callback(host.cut_from([each for each in cluster.hosts if each is not host]))
        yield


@contextmanager
def paused(_cluster: ThreeMachines, victims: list[Host]) -> Iterator[None]:
    for host in victims:
        host.pause()
    yield
    for host in victims:
        host.resume()


LOSSES: Final[list[Loss]] = [killed, without_power, cut_off, cut_off_but_for_clients, paused]


# Faults


def _lose(m: FaultInjector, victims: list[Host]) -> bool:
    loss = m.rng.choice(LOSSES)
    m.about(*(host.name for host in victims), loss.__name__)
    with loss(m.cluster, victims):
        m.for_a_while()
    return True


def machine_is_lost(m: FaultInjector) -> bool:
    return _lose(m, [m.rng.choice(m.cluster.hosts)])


def leader_is_lost(m: FaultInjector) -> bool:
    return _lose(m, [m.cluster.leader()])


def writer_is_lost(m: FaultInjector) -> bool:
    return _lose(m, [m.cluster.writers_host()])


def two_machines_are_lost(m: FaultInjector) -> bool:
    return _lose(m, m.rng.sample(m.cluster.hosts, 2))


def all_machines_are_lost(m: FaultInjector) -> bool:
    return _lose(m, m.cluster.hosts)


def two_machines_do_not_hear_each_other(m: FaultInjector) -> bool:
    one, other = m.rng.sample(m.cluster.hosts, 2)
    m.about(one.name, other.name)
    return m.for_a_while_then(one.cut_from([other]))


def _stall_disk(m: FaultInjector, host: Host) -> bool:
    m.about(host.name)
    with host.disk.stalled():
        m.wait(m.rng.choice(_DISK_FAULT_S))
    return True


def disk_stalls(m: FaultInjector) -> bool:
    return _stall_disk(m, m.rng.choice(m.cluster.hosts))


def writers_disk_stalls(m: FaultInjector) -> bool:
    return _stall_disk(m, m.cluster.writers_host())


def disks_are_slow(m: FaultInjector) -> bool:
    victims, limits = m.rng.sample(m.cluster.hosts, m.rng.randint(1, 3)), m.rng.choice(_SLOW_DISKS)
    m.about(*(host.name for host in victims), str(limits))
    for host in victims:
        host.disk.limit(limits)
    m.wait(m.rng.choice(_DISK_FAULT_S))
    for host in victims:
        host.disk.limit(FAST_DISK)
    return True


def failover_is_asked_for(m: FaultInjector) -> bool:
    return m.cluster.fail_over() is not None


def leader_and_writer_are_lost(m: FaultInjector) -> bool:
    """On one machine, which stays away until the other two commit and have a leader."""
    cluster, loss = m.cluster, m.rng.choice(LOSSES)
    if not cluster.until(lambda: is_complete(cluster), _COMPLETE_S_MAX):
        m.violations.append(f"not complete after {_COMPLETE_S_MAX:.0f} s without a fault")
        return False
    victim = cluster.leader()
    m.about(victim.name, loss.__name__)
    if not cluster.bring_writer_to(victim, _RECOVERS_S_MAX):
        return False
    with loss(cluster, [victim]):
        wanted = len(m.ledger.acknowledged) + _COMMITS

        def has_recovered() -> bool:
            return len(m.ledger.acknowledged) >= wanted and cluster.leader() is not victim

        if not cluster.until(has_recovered, _RECOVERS_S_MAX):
            m.violations.append(f"{victim.name} {loss.__name__}: the others do not recover")
    return True


def number_of_copies_changes(m: FaultInjector) -> bool:
    """From three to six, or back, once the last change has ended. The next faults hit during this one."""
    status = m.cluster.status()
    if status is None or status["copies_changing"] or len(status["nodes"]) != status["copies"]:
        return False
    m.about(f"to {(copies := 3 if status['copies'] == 6 else 6)}")
    return m.cluster.set_copies(copies)


FAULTS: Final[Faults] = [
    (machine_is_lost, 2),
    (leader_is_lost, 3),
    (writer_is_lost, 3),
    (two_machines_are_lost, 1),
    (all_machines_are_lost, 1),
    (two_machines_do_not_hear_each_other, 2),
    (disk_stalls, 2),
    (writers_disk_stalls, 2),
    (disks_are_slow, 3),
    (failover_is_asked_for, 1),
    (leader_and_writer_are_lost, 4),
]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.machines.chaos", description=__doc__)
    parser.add_argument("--encrypted", action="store_true", help="with encryption at rest")
    parser.add_argument("--copies", choices=("3", "6"), default="6", help="at the start (default 6)")
    parser.add_argument("--change-copies", action="store_true", help="between 3 and 6, during the faults")
    options = read_options(parser, FAULTS)
    faults = [*FAULTS, *[(number_of_copies_changes, 12)] * options.change_copies]

    def make(_prefix: str, undoing: ExitStack) -> ThreeMachines:
        up = ("--segment-size", _SEGMENT_SIZE, "--copies", options.copies)
        return ThreeMachines(undoing, options.engine, up, options.encrypted, disk=FAST_DISK)

    return run_chaos(make, faults, [leader_and_writer_are_lost], options, _OUTPUTS)


if __name__ == "__main__":
    sys.exit(main())
