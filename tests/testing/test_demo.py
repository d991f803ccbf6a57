"""`sixfold demo` shows what it promises, and leaves nothing behind."""

import os
import re
from pathlib import Path
from signal import SIGINT, SIGKILL, SIGTERM
from xml.etree import ElementTree

import pytest

from bench.recording import PAGE, Line, svg, with_output
from sixfold.commands.demo.client import Client
from tests.harness.waiting import wait_until

pytestmark = pytest.mark.timeout(300)


@pytest.mark.long
def test_the_demo_ignores_the_environment_of_the_shell(programs) -> None:
    demo = programs.start(
        "sixfold", "demo", SIXFOLD_DIR="mine", SIXFOLD_CLUSTER="mine", PGHOSTADDR="none", PGSSLMODE="require"
    )
    output, _ = demo.communicate()
    assert demo.returncode == 0, output
    [acknowledged] = re.findall(r"acknowledged (\d+)   missing 0   longest gap \d", output)
    after_undo, at_the_end = map(int, re.findall(r"^ +(\d+)$", output, re.MULTILINE))
    assert after_undo == 1002
    assert at_the_end >= after_undo + int(acknowledged)
    assert f"DELETE {at_the_end}\n" in output
    assert programs.leftovers() == []


@pytest.mark.long
def test_the_demo_with_mysql(programs) -> None:
    demo = programs.start("sixfold", "demo", "--engine", "mysql")
    output, _ = demo.communicate()
    assert demo.returncode == 0, output
    [acknowledged] = re.findall(r"acknowledged (\d+)   missing 0   longest gap \d", output)
    after_undo, at_the_end = map(int, re.findall(r"^(\d+)$", output, re.MULTILINE))
    assert after_undo == 1002
    assert at_the_end >= after_undo + int(acknowledged)
    assert programs.leftovers() == []


@pytest.mark.parametrize(
    "signal", [SIGTERM, *(pytest.param(each, marks=pytest.mark.long) for each in (SIGINT, SIGKILL))]
)
def test_a_signal_during_the_start_leaves_nothing(programs, signal: int) -> None:
    demo = programs.start("sixfold", "demo")
    wait_until(lambda: any(programs.folder.glob("*/s1")), "a storage node")
    os.killpg(demo.pid, signal)
    output, _ = demo.communicate()  # the output ends when the cleaner ends
    assert demo.returncode != 0
    assert "Traceback" not in output
    assert programs.leftovers() == []


@pytest.mark.long
def test_the_client_notices_missing_rows(running) -> None:
    with running("postgres").clone() as cluster:
        cluster.run("sql", "CREATE TABLE orders (id int)")
        with Client(cluster, first_id=1) as client:
            client.wait_for_rows(5)
        cluster.run("sql", "DELETE FROM orders WHERE id IN (2, 4)")
        assert client.missing() == 2


def _lines_of(picture: str) -> list[Line]:
    return [Line(0, each.text or "") for each in ElementTree.fromstring(picture).findall("{*}text")]


def test_the_recording_keeps_text_as_text() -> None:
    lines = [Line(0, '$ sql "a < b & c"')]
    assert _lines_of(svg(lines)) == lines


def test_the_manual_and_the_recording_show_the_same_run() -> None:
    root = Path(__file__).parents[2]
    page = PAGE.read_text()
    assert with_output(page, _lines_of((root / "docs/demo.svg").read_text())) == page
