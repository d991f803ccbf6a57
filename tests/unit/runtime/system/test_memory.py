"""Whether a busy process returns its free heap depends on the machine's memory."""

import os
import subprocess
import sys

import pytest

from volume.limits import GIB, MIB

_BUSY_PROCESS = """
import asyncio, mmap
from runtime.system import memory

def resident_bytes():
    return int(open("/proc/self/statm").read().split()[1]) * mmap.PAGESIZE

async def main():
    memory.until_tick, memory._IDLE_CPU_S = lambda _: 0, 0.0  # it polls at once, and is never idle
    releasing = asyncio.create_task(memory.release_when_idle())
    await asyncio.sleep(0)
    buffers = [b"x" * size for size in [256 << 10] * 100]
    before = resident_bytes()
    del buffers[:-1]
    for _ in range(3):
        await asyncio.sleep(0)
    assert not releasing.done()
    print(before - resident_bytes())

asyncio.run(main())
"""


@pytest.mark.parametrize(("machine_bytes", "is_returned"), [(GIB, True), (2 * GIB, False)])
def test_a_busy_process_returns_its_free_heap_if_memory_is_scarce(
    machine_bytes: int, is_returned: bool
) -> None:
    environment = {**os.environ, "SIXFOLD_MEMORY_BYTES": str(machine_bytes)}
    returned_bytes = int(subprocess.check_output([sys.executable, "-c", _BUSY_PROCESS], env=environment))
    assert (returned_bytes > 16 * MIB) == is_returned
