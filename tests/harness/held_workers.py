"""Workers whose calls run when the test says so."""

import asyncio

from tests.harness.waiting import wait_until_async


class HeldWorkers:
    """Each call waits for a future in `held`. An exception in that future becomes the call's error."""

    def __init__(self):
        self.held = []
        self.finished = 0

    async def run(self, call):
        self.held.append(release := asyncio.get_running_loop().create_future())
        await release
        self.finished += 1
        return call()

    async def until_held(self, count):
        await wait_until_async(lambda: len(self.held) >= count)

    async def finish(self, index):
        await self.until_held(index + 1)
        before = self.finished
        self.held[index].set_result(None)
        await wait_until_async(lambda: self.finished > before)
