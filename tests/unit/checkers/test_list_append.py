"""The list-append checker accepts serializable histories, and rejects each known anomaly."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.harness.checkers.history import Outcome
from tests.harness.checkers.list_append import Append, Read, Transaction, check

OK, FAILED, UNKNOWN = Outcome.OK, Outcome.FAILED, Outcome.UNKNOWN


def _serial(seed: int, count: int) -> list[Transaction]:
    """Generate transactions that take effect one at a time, each between its start and its end."""
    rng = random.Random(seed)
    lists: dict[int, list[int]] = {}
    history = []
    value = 0
    for id in range(1, count + 1):
        outcome = rng.choices([OK, FAILED, UNKNOWN], [8, 1, 1])[0]
        takes_effect = outcome is OK or (outcome is UNKNOWN and rng.random() < 0.5)
        state = {key: list(values) for key, values in lists.items()}
        operations: list[Append | Read] = []
        for _ in range(rng.randint(1, 4)):
            key = rng.randrange(3)
            if rng.random() < 0.5:
                value += 1
                state.setdefault(key, []).append(value)
                operations.append(Append(key, value))
            else:
                operations.append(Read(key, tuple(state.get(key, ()))))
        if takes_effect:
            lists = state
        moment = 10.0 * id
        begin, end = moment - rng.uniform(0, 50), moment + rng.uniform(0, 50)
        history.append(Transaction(id, begin, end, outcome, tuple(operations)))
    return rng.sample(history, len(history))


@given(st.integers(0, 10_000), st.integers(0, 60))
def test_a_serializable_history_passes(seed: int, count: int) -> None:
    assert check(_serial(seed, count)) == []


def _one(id: int, *operations: Append | Read, at: float = 0.0, outcome: Outcome = OK) -> Transaction:
    return Transaction(id, at, at + 1.0, outcome, operations)


@pytest.mark.parametrize(
    ("anomaly", "history"),
    [
        ("is lost", [_one(1, Append(1, 1)), _one(2, Read(1, ()), at=5)]),
        ("of failed", [_one(1, Append(1, 1), outcome=FAILED), _one(2, Read(1, (1,)))]),
        ("nobody appended it", [_one(1, Read(1, (7,)))]),
        ("a value of list 1 twice", [_one(1, Append(1, 1)), _one(2, Read(1, (1, 1)))]),
        ("its own appends", [_one(1, Append(1, 1), Read(1, ()))]),
        ("it changed", [_one(1, Read(1, ()), Read(1, (5,))), _one(2, Append(1, 5))]),
        (
            "another order",
            [_one(1, Append(1, 1)), _one(2, Append(1, 2)), _one(3, Read(1, (1, 2))), _one(4, Read(1, (2,)))],
        ),
        # Write skew: each reads what the other one appends to.
        (
            "cycle",
            [
                _one(1, Read(1, ()), Append(2, 1)),
                _one(2, Read(2, ()), Append(1, 2)),
                _one(3, Read(1, (2,)), Read(2, (1,))),
            ],
        ),
        # Half a transaction is seen.
        (
            "cycle",
            [
                _one(1, Append(1, 1), Append(2, 2)),
                _one(2, Read(1, (1,)), Read(2, ())),
                _one(3, Read(2, (2,))),
            ],
        ),
        # A read misses an append that an earlier read has seen.
        (
            "cycle",
            [
                Transaction(1, 0, 100, OK, (Append(1, 1),)),
                _one(2, Read(1, (1,)), at=10),
                _one(3, Read(1, ()), at=20),
            ],
        ),
    ],
)
def test_each_anomaly_is_named(anomaly: str, history: list[Transaction]) -> None:
    problems = check(history)
    assert problems
    assert anomaly in problems[0]


@given(st.integers(0, 10_000))
def test_an_acknowledged_append_that_vanishes_is_found(seed: int) -> None:
    """The last value that was read is removed from every list, as if its append had been lost."""
    history = _serial(seed, 40)
    seen = [
        (each.begin, operation.key, operation.values[-1])
        for each in history
        if each.outcome is OK
        for operation in each.operations
        if isinstance(operation, Read) and operation.values
    ]
    if not seen:
        return
    _, key, value = max(seen)
    writer = next(each for each in history if Append(key, value) in each.operations)
    later = Transaction(1000, 10_000, 10_001, OK, (Read(key, ()),))
    if writer.outcome is OK:
        assert check([*history, later])


def test_an_unknown_append_may_have_happened_or_not() -> None:
    lost = _one(1, Append(1, 1), outcome=UNKNOWN)
    assert check([lost, _one(2, Read(1, ()), at=5)]) == []
    assert check([lost, _one(2, Read(1, (1,)), at=5)]) == []
    # Once a value was read, it must stay.
    assert check([lost, _one(2, Read(1, (1,)), at=5), _one(3, Read(1, ()), at=10)])


@pytest.mark.long
def test_five_thousand_transactions_are_checked() -> None:
    assert check(_serial(3, 5_000)) == []
