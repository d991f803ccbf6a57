"""The shares of the `long` tests omit no test, and have similar sizes."""

import subprocess
import sys
from pathlib import Path

from tests.harness.shares import SHARES, divide

_SLOW = [[f"tests/cluster/test_a.py::test[{n}]"] for n in range(5 * SHARES)]
_FAST = [[f"tests/unit/test_b.py::test[{n}]"] for n in range(1000)]

_FILE = """
import pytest

@pytest.fixture(scope="module", params=["mysql", "postgres"])
def deployment(): ...

def test_first(deployment): ...
def test_alone(): ...
def test_second(deployment): ...
"""


def test_each_test_is_in_one_share_whatever_the_order_of_collection():
    groups = _SLOW + _FAST
    shares = divide(groups)
    assert sorted([test] for share in shares for test in share) == sorted(groups)
    assert divide(reversed(groups)) == shares


def test_a_share_with_a_large_group_gets_fewer_other_tests():
    large = [f"tests/cluster/test_c.py::test[{n}]" for n in range(30)]
    first, *others = divide([*_SLOW, *_FAST, large])
    assert first == set(large)
    assert {sum("cluster" in test for test in share) for share in others} == {5, 6}


def test_the_option_keeps_the_tests_of_one_deployment_together(tmp_path):
    (tmp_path / "test_it.py").write_text(_FILE)
    (tmp_path / "pytest.ini").touch()  # otherwise pytest reads the folders above, which other tests change
    words = ["pytest", "-q", "--collect-only", "-p", "tests.harness.shares", "--share=2", tmp_path]
    printed = subprocess.check_output(
        [sys.executable, "-m", *words], cwd=Path(__file__).parents[2], text=True
    )
    selected = [line.partition("::")[2] for line in printed.splitlines() if "::" in line]
    assert selected == ["test_first[postgres]", "test_second[postgres]"]
