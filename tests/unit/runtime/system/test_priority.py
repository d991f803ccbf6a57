"""The temporary CPU priority of other processes."""

import asyncio
import os
import subprocess
from pathlib import Path

import pytest

from runtime.loops import cancel_and_wait
from runtime.system.priority import prioritize
from tests.harness.waiting import wait_until


def _nice_values(pid):
    """Return that of the process, and that of its session if it can be changed."""
    autogroup = Path(f"/proc/{pid}/autogroup")
    of_session = autogroup.read_text().split()[-1:] if autogroup.exists() and os.geteuid() == 0 else []
    return {os.getpriority(os.PRIO_PROCESS, pid), *map(int, of_session)}


def test_a_process_has_priority_until_cancelled_and_its_children_never():
    if subprocess.run(["nice", "-n", "-10", "nice"], capture_output=True).stdout != b"-10\n":
        pytest.skip("this user may not raise a priority")

    def shell():
        words = ["sh", "-c", "read line; nice; read line"]
        return subprocess.Popen(
            words, 0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
        )

    async def run(stays, exits):
        task = asyncio.create_task(prioritize(lambda: [exits.pid, stays.pid]))
        await asyncio.to_thread(wait_until, lambda: _nice_values(stays.pid) == {-10})
        assert exits.communicate(b"\n")[0] == b"0\n"
        await cancel_and_wait(task)
        assert task.cancelled()
        assert _nice_values(stays.pid) == {0}

    with shell() as stays, shell() as exits:
        asyncio.run(run(stays, exits))
