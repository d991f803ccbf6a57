"""Every log event has a message, and every message has an event."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from runtime.log_events import MESSAGES
from tests.harness.log_events import events_in, levels_in_code

_ROOT = Path(__file__).parents[3]


def test_the_table_has_exactly_the_events_of_the_code():
    logged = levels_in_code(_ROOT).keys()
    assert logged - MESSAGES.keys() == set(), "add these events to runtime/log_events.py"
    assert MESSAGES.keys() - logged == set(), "remove these events from runtime/log_events.py"


def test_a_name_that_the_search_cannot_read_is_an_error():
    with pytest.raises(AssertionError, match="as a literal"):
        list(events_in("events.info(name)", "example.py"))


def test_a_line_of_the_log_has_the_name_the_message_and_the_fields(tmp_path):
    """It runs in its own process, because `configure` replaces the handlers of the whole process."""
    program = (
        "import pathlib, sys; from runtime import logs; logs.configure(pathlib.Path(sys.argv[1]));"
        "events = logs.get_logger('test'); events.info('backup.goes_on', task='log'); events.error('not.listed')"
    )
    subprocess.run([sys.executable, "-c", program, tmp_path / "a.log"], cwd=_ROOT, check=True)
    listed, unlisted = map(json.loads, (tmp_path / "a.log").read_text().splitlines())
    del listed["timestamp"]
    message = MESSAGES["backup.goes_on"]
    assert listed == {"event": "backup.goes_on", "message": message, "task": "log", "level": "info"}
    assert unlisted["message"] == "not.listed"
