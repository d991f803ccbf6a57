"""When a disk changes its state."""

from itertools import groupby

from volume.disk_state import Saturation


def _changes(*queues, until_s=20_000):
    """Return the second at which each state begins, if requests queue in these ranges of seconds."""
    disk = Saturation()
    states = ((disk.observe(at, has_queue=any(at in it for it in queues)).name, at) for at in range(until_s))
    return [next(same) for _, same in groupby(states, lambda it: it[0])]


def test_a_burst_outlasts_a_pause_and_is_no_overload():
    assert _changes(range(5, 8), range(15, 21)) == [
        ("CLEAR", 0),
        ("SATURATED", 5),
        ("RELIEVED", 30),
        ("CLEAR", 620),
    ]


def test_an_overload_needs_an_unbroken_saturation():
    assert _changes(range(11), range(25, 61)) == [
        ("SATURATED", 0),
        ("RELIEVED", 20),
        ("SATURATED", 25),
        ("OVERLOADED", 55),
        ("RELIEVED", 70),
        ("CLEAR", 660),
    ]


def test_relief_lasts_longer_only_if_its_end_is_soon_followed_by_an_overload():
    overloads = range(101), range(800, 901), range(2200, 2301), range(9000, 9101)
    cleared = [at for state, at in _changes(*overloads, range(9800, 9801)) if state == "CLEAR"]
    assert cleared == [100 + 600, 900 + 1200, 2300 + 2400, 9100 + 600, 9800 + 600]
