"""The drills of `sixfold.testing`, as the examples use them."""

from pathlib import Path

import pytest

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]


def test_each_example_fails_its_drill_and_its_fix_passes(programs) -> None:
    drills = str(Path(__file__).parents[2] / "examples/drills")
    run = programs.start("pytest", drills, "--disable-plugin-autoload", "-p", "no:cacheprovider")
    output, _ = run.communicate()
    assert run.returncode == 0 and "2 passed, 2 xfailed" in output, output
    assert programs.leftovers() == []
