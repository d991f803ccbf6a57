"""Measures the CPU time of one storage node for a round of commits and for each page read.

    python -m bench.node_cost

The commits are those of pgbench with 16 clients: a round has the WAL of eight transactions, and now and then a
checkpoint writes pages of the table. The node's later work on them, writing and compacting layers, counts too.

The reads follow, from layers in the kernel's page cache, so that the node's work is measured and not the disk's.
First the layers are compacted; then three deltas lie above them, as after a crash under load. To compare two
releases, run them alternately, because the machine's speed varies.
"""

import argparse
import asyncio
import random
import sys
import tempfile
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from statistics import quantiles
from typing import Final

import uvloop

from bench.errors import BenchFailed
from bench.one_node import NodeProcess, Pgbench, Writer, node_process, process_cpu_s
from bench.tables import TextTable
from runtime.rpc.socket_transport import SocketTransport

TABLE_PAGES: Final = 32_768
WAL_PAGES: Final = 8_192
TRANSACTIONS_A_ROUND: Final = 8
ROUNDS_TO_A_CHECKPOINT: Final = 50
PAGES_A_CHECKPOINT: Final = 100
QUIET_ROUNDS: Final = 1_500
"""This many rounds come before the first layer is written."""

RUN: Final = 256
BLOCK: Final = 2
READS_AT_ONCE: Final = 16
DELTAS_ABOVE: Final = 3
_QUIET_S: Final = 32.0
"""Compaction waits half a minute for more deltas."""
_QUIET_S_MAX: Final = 300.0


class Measurement:
    """The sequence of loads, commits and reads, and the table of its results."""

    def __init__(self, node: NodeProcess, writer: Writer, rng: random.Random) -> None:
        self._node = node
        self._writer = writer
        self._rng = rng
        self._work = Pgbench(TABLE_PAGES, WAL_PAGES, rng)
        self.table = TextTable(("", "node, us of CPU", "reader, us of CPU"))

    async def run(self, rounds: int, reads: int) -> None:
        _say("loads the table")
        await self._load()
        await self._until_compacted()
        _say("commits")
        before = self._node.cpu_s()
        await self._commit(QUIET_ROUNDS)
        quiet = self._node.cpu_s() - before
        await self._commit(rounds - QUIET_ROUNDS)
        size = self._writer.log_bytes
        _say("compacts")
        await self._read_while_it_compacts()
        await self._until_compacted()
        self.table.add("a round of commits, its log only", f"{1e6 * quiet / QUIET_ROUNDS:.0f}", "")
        self.table.add(
            "a round of commits, layers included", f"{1e6 * (self._node.cpu_s() - before) / rounds:.0f}", ""
        )
        deltas, images, layer_bytes = await self._writer.layers()
        self.table.add(
            f"log {size / 1e6:.0f} MB, {deltas} deltas, {images} images, {layer_bytes / 1e6:.0f} MB", "", ""
        )
        await self._read_the_table("compacted", reads)
        self._writer.holds_back_vdl = True
        while (await self._writer.layers())[0] < deltas + DELTAS_ABOVE:
            chosen = sorted(self._rng.sample(range(1, TABLE_PAGES + 1), RUN))
            await self._writer.commit(
                {page: self._work.changed(self._writer.pages[page][1]) for page in chosen}
            )
        await self._read_the_table(f"below {DELTAS_ABOVE} deltas", reads)

    async def _read_the_table(self, state: str, reads: int) -> None:
        pages = range(1, TABLE_PAGES + 1)
        runs = [pages[at : at + RUN] for at in range(0, TABLE_PAGES, RUN)]
        await self._read(f"a page read, {state}, runs of {RUN}", runs)
        await self._read(
            f"a page read, {state}, {RUN} scattered",
            [self._rng.sample(pages, RUN) for _ in range(reads // RUN)],
        )
        await self._read(f"a page read, {state}, blocks of {BLOCK}", self._blocks(reads // BLOCK))

    def _blocks(self, count: int) -> list[range]:
        firsts = [self._rng.randrange(1, TABLE_PAGES, BLOCK) for _ in range(count)]
        return [range(first, first + BLOCK) for first in firsts]

    async def _load(self) -> None:
        for first in range(1, TABLE_PAGES + 1, RUN):
            await self._writer.commit({page: self._work.new_page(page) for page in range(first, first + RUN)})

    async def _commit(self, rounds: int) -> None:
        writer, rng = self._writer, self._rng
        for count in range(rounds):
            await writer.commit(self._work.wal(TRANSACTIONS_A_ROUND, writer.pages))
            if count % ROUNDS_TO_A_CHECKPOINT == 0:
                chosen = sorted(rng.sample(range(1, TABLE_PAGES + 1), PAGES_A_CHECKPOINT))
                await writer.commit({page: self._work.changed(writer.pages[page][1]) for page in chosen})

    async def _read(self, what: str, requests: Sequence[Sequence[int]]) -> None:
        pages = sum(map(len, requests))
        _say(what)
        node, reader = self._node.cpu_s(), process_cpu_s()
        await self._read_all(requests)
        node, reader = self._node.cpu_s() - node, process_cpu_s() - reader
        self.table.add(what, f"{1e6 * node / pages:.1f}", f"{1e6 * reader / pages:.1f}")

    async def _read_all(self, requests: Iterable[Sequence[int]]) -> list[float]:
        """Send the reads, several at a time, and return the duration of each."""
        waiting = iter(requests)
        took = []

        async def reader() -> None:
            for pages in waiting:
                started = time.perf_counter()
                await self._writer.read(pages)
                took.append(time.perf_counter() - started)

        await asyncio.gather(*(reader() for _ in range(READS_AT_ONCE)))
        return took

    async def _read_while_it_compacts(self) -> None:
        cuts = quantiles(await self._read_all(self._blocks(4_000)), n=100, method="inclusive")
        self.table.add(
            f"blocks read while it compacts: p50 {1e3 * cuts[49]:.1f} ms, p99 {1e3 * cuts[98]:.1f} ms", "", ""
        )

    async def _until_compacted(self) -> None:
        """Wait until the node has finished compacting its layers."""
        began = time.monotonic()
        seen, since = await self._writer.layers(), began
        while time.monotonic() - since < _QUIET_S:
            await asyncio.sleep(0.1)
            cpu = self._node.cpu_s()
            await asyncio.sleep(0.4)
            now = await self._writer.layers()
            if now != seen or self._node.cpu_s() - cpu > 0.02:
                seen, since = now, time.monotonic()
            if since - began > _QUIET_S_MAX:
                raise BenchFailed("compaction does not finish")


def _say(what: str) -> None:
    print(what, file=sys.stderr, flush=True)


async def measure(folder: Path, rounds: int, reads: int, seed: int) -> TextTable:
    transport = SocketTransport()
    with node_process(folder) as node:
        writer = Writer(transport, node.address)
        try:
            await writer.open()
            measurement = Measurement(node, writer, random.Random(seed))
            await measurement.run(rounds, reads)
        finally:
            await writer.close()
            await transport.close()
    return measurement.table


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.node_cost", description=__doc__)
    parser.add_argument("--rounds", type=int, default=16_000, help="of commits (default %(default)s)")
    parser.add_argument("--reads", type=int, default=50_000, help="pages (default %(default)s)")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--dir", type=Path, help="for the node's data (default: a temporary folder)")
    found = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=found.dir) as folder:
        try:
            table = uvloop.run(measure(Path(folder), found.rounds, found.reads, found.seed))
        except BenchFailed as error:
            print(f"bench: {error}", file=sys.stderr)
            return 1
    print(table, end="")
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
