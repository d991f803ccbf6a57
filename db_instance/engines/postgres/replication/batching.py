"""Lets a reader's WAL receiver wake up once for each batch of WAL, instead of once for each commit.

Batching begins under load, and continues while the writer keeps sending although WAL is held back. Otherwise the
load is over or clients are waiting for the reader. WAL is then delivered at once until the next attempt, after a
growing back-off.

Holding WAL back needs the right to trace the engine, which a container has only with `--cap-add SYS_PTRACE`.
Without it, the instance logs `reader.wal_not_batched`. A TCP relay in the instance would cost as much CPU as
it saves, and delay every lone commit.
"""

import asyncio
from contextlib import closing
from typing import Final

from db_instance.engines.postgres.replication.wal_receiver import WalReceiver, child_of
from runtime.clock import Clock
from runtime.logs import get_logger
from runtime.loops import until_first_ends

events = get_logger("instance")

BATCH_S: Final = 0.01

_SEGMENTS_MIN: Final = 2
"""Load means at least this many TCP segments in BATCH_S."""

_PROBE_EVERY: Final = 8
"""A probe costs one more wake-up, so only the first of this many batches has one."""

_SAMPLE_S: Final = 2 * BATCH_S
_SAMPLE_PAUSE_S: Final = 0.1
"""While WAL arrives at a low rate, the rate is measured this often."""

_BACK_OFF_S_MIN: Final = 0.02
_BACK_OFF_S_MAX: Final = 1.0


class WalBatching:
    """Batches WAL for the successive WAL receivers of one server. `postmaster` is that server's process id."""

    def __init__(self, postmaster: int, clock: Clock) -> None:
        self._postmaster = postmaster
        self._clock = clock
        self._receiver = 0
        self._task: asyncio.Task[None] | None = None

    def follow(self, receiver: int) -> None:
        """Batch for this WAL receiver. `receiver` is its process id as PostgreSQL shows it, or 0 if none is streaming."""
        if receiver and receiver != self._receiver:
            self.close()
            self._receiver, self._task = receiver, asyncio.create_task(self._serve(receiver))

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _serve(self, inner_pid: int) -> None:
        try:
            with closing(WalReceiver(child_of(self._postmaster, inner_pid))) as receiver:
                await until_first_ends(receiver.exited(), batch_under_load(receiver, self._clock))
        except ProcessLookupError:
            pass  # the receiver has exited
        except OSError as error:
            events.info("reader.wal_not_batched", reason=str(error))


async def batch_under_load(receiver: WalReceiver, clock: Clock) -> None:
    """Measure the rate of WAL, and batch it while the rate is high, until cancelled."""
    back_off_s = _BACK_OFF_S_MIN
    while True:
        await receiver.readable()
        if await _arrivals(receiver, clock, _SAMPLE_S) < _SAMPLE_S / BATCH_S * _SEGMENTS_MIN:
            await clock.sleep(_SAMPLE_PAUSE_S)
            continue
        back_off_s = min(4 * back_off_s, _BACK_OFF_S_MAX)
        with receiver.holding():
            batches = 0
            while await _load_continues(receiver, clock, probe=batches % _PROBE_EVERY == 0):
                receiver.wake()
                batches, back_off_s = batches + 1, _BACK_OFF_S_MIN
        await clock.sleep(back_off_s)


async def _load_continues(receiver: WalReceiver, clock: Clock, *, probe: bool) -> bool:
    """Wait for one batch. Clients that wait for the reader commit early in a batch, so a probe checks both halves."""
    if probe:
        return bool(
            await _arrivals(receiver, clock, BATCH_S / 2) and await _arrivals(receiver, clock, BATCH_S / 2)
        )
    return await _arrivals(receiver, clock, BATCH_S) >= _SEGMENTS_MIN


async def _arrivals(receiver: WalReceiver, clock: Clock, seconds: float) -> int:
    before = receiver.segments()
    await clock.sleep(seconds)
    return (receiver.segments() - before) % 2**32
