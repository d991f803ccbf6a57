"""An instance's faults, and the translation of Aurora's fault injection queries."""

import asyncio
import random
import time

import pytest

from clients.faults import EffectCounter
from cluster.faults import Fault, FaultKind
from cluster.settings.parameters import Sibling
from db_instance.engines.engine import EngineError
from db_instance.engines.postgres.fault_queries import fault_of
from db_instance.faults.injector import FaultInjector
from runtime.clock import RealClock
from runtime.loops import Signal, cancel_and_wait
from runtime.rpc.socket_transport import SocketTransport
from volume.errors import InvalidRequest

_SIBLINGS = (Sibling("db1", "127.0.0.11"), Sibling("db2", "127.0.0.12"))


@pytest.mark.parametrize(
    ("query", "arguments", "fault"),
    [
        ("crash", ["NODE"], Fault(FaultKind.CRASH, 10, ("db1",))),
        ("replica_failure", [100, 20, ""], Fault(FaultKind.STOP_REPLAY, 20)),
        ("replica_failure", [25.0, 20, "db2"], Fault(FaultKind.STOP_REPLAY, 5, ("db2",))),
        ("replica_failure", [100, 20, "127.0.0.12"], Fault(FaultKind.STOP_REPLAY, 20, ("db2",))),
        ("replica_failure", [0, 20, ""], None),
        ("disk_failure", [50, 15, False, 20], Fault(FaultKind.BLOCKED_STORAGE, 20, percent=50)),
        ("disk_congestion", [100, 0, True, 60, 30, 100], Fault(FaultKind.SLOW_STORAGE, 60, (), 0.03, 0.07)),
    ],
)
def test_a_query_becomes_a_fault(query, arguments, fault):
    assert fault_of(query, arguments, "db1", _SIBLINGS) == fault


@pytest.mark.parametrize(
    ("query", "arguments", "message"),
    [
        ("crash", ["disk"], "crash type"),
        ("replica_failure", ["NaN", 20, ""], "percentage"),
        ("replica_failure", [1, 3601, ""], "time interval"),
        ("disk_failure", [101, 0, True, 20], "percentage"),
        ("disk_failure", [100, -1, True, 20], "index"),
        ("disk_congestion", [100, 0, True, 60, 50, 50], "greater than the minimum"),
        ("disk_congestion", [100, 0, True, 60, 0, "Infinity"], "from 0 to 100 ms"),
        ("crash", [], "unknown"),
    ],
)
def test_wrong_arguments_are_refused(query, arguments, message):
    with pytest.raises(InvalidRequest, match=message):
        fault_of(query, arguments, "db1", _SIBLINGS)


async def test_a_fault_expires_without_an_assignment_even_if_the_clock_is_behind():
    changed = asyncio.Event()
    injector = FaultInjector(EffectCounter(SocketTransport(), ""), RealClock(), random.Random(0), changed.set)
    ahead = Fault(FaultKind.STOP_REPLAY, 0.2, began_s=time.time() + 3600)
    faults = (ahead, Fault(FaultKind.STOP_REPLAY, 60, began_s=time.time() - 61))
    injector.take(faults)
    assert injector.active == (ahead,)
    changed.clear()
    await changed.wait()
    injector.take(faults)
    assert injector.active == ()


class _RefusesLag:
    """An engine that can only stop its replay."""

    async def delay_replay(self, delay_s):
        if delay_s == 3:
            raise EngineError("refused")

    async def holds_commit(self):
        return False


async def test_the_next_fault_does_not_get_the_problem_of_a_refused_one():
    changed = Signal()
    injector = FaultInjector(EffectCounter(SocketTransport(), ""), RealClock(), random.Random(0), changed.set)
    applying = asyncio.create_task(injector.keep_applied(None, _RefusesLag()))
    injector.take((Fault(FaultKind.LAG, 60, delay_s=3, began_s=time.time()),))
    await changed.until(lambda: injector.problem == "refused")
    injector.take((stop := Fault(FaultKind.STOP_REPLAY, 60, began_s=time.time()),))
    assert not injector.problem
    await changed.until(lambda: injector.in_effect == [stop])
    await cancel_and_wait(applying)
