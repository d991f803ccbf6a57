"""Keeps an instance's active faults, and applies them to each run of its engine."""

import asyncio
import random
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from clients.faults import EffectCounter
from cluster.faults import DURATION_S_MAX, OF_REPLAY, OF_STORAGE, Fault, FaultKind
from db_instance.engines.engine import DelaysReplay, EngineError
from db_instance.mount.server import Mount
from runtime.clock import Clock
from runtime.loops import Signal, until_first_ends

_RETRY_S: Final = 1.0
_LOOK_S: Final = (0.05, 1.0)
"""The least and the greatest interval between two looks for a commit that is held back."""


class FaultInjector:
    """The faults of one instance. They apply only to an engine that is ready, so none delays a start or a shutdown."""

    def __init__(
        self, effects: EffectCounter, clock: Clock, rng: random.Random, on_change: Callable[[], None]
    ) -> None:
        self.effects: Final = effects
        self.active: tuple[Fault, ...] = ()
        self._failure: tuple[tuple[Fault, ...], str] | None = None
        """The faults of replay that the engine could not apply, and why."""
        self._clock = clock
        self._rng = rng
        self._on_change = on_change
        self._deadlines: dict[Fault, float] = {}
        """On the monotonic clock, so that a wrong wall clock cannot prolong a fault."""
        self._timer: asyncio.TimerHandle | None = None
        self._changed = Signal()
        self._of_storage: tuple[Fault, ...] = ()
        self._of_replay: tuple[Fault, ...] | None = None
        """These two are in effect for the engine that runs. None: it is not a reader's."""
        self._counted: set[Fault] = set()
        """The faults of replay that have held back a commit here."""

    @property
    def problem(self) -> str:
        """Why the engine's replay does not have the delay that the present faults ask for."""
        faults, reason = self._failure or ((), "")
        return reason if faults == self._active(OF_REPLAY) else ""

    @property
    def in_effect(self) -> list[Fault]:
        replay = self._active(OF_REPLAY) if self._of_replay is None else self._of_replay
        return [
            *replay,
            *self._of_storage,
            *(it for it in self.active if it.kind not in OF_REPLAY + OF_STORAGE),
        ]

    def take(self, faults: tuple[Fault, ...]) -> None:
        """Adopt the faults of an assignment."""
        wall_s, now_s = self._clock.now(), self._clock.monotonic()
        self._deadlines = {
            it: self._deadlines.get(it, now_s + min(it.until_s - wall_s, it.duration_s)) for it in faults
        }
        self._update()

    def _update(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        now_s = self._clock.monotonic()
        left = {fault: end_s - now_s for fault, end_s in self._deadlines.items() if end_s > now_s}
        if left:
            self._timer = asyncio.get_running_loop().call_later(min(left.values()), self._update)
        if tuple(left) != self.active:
            self.active = tuple(left)
            self._changed.set()
            self._on_change()

    def _active(self, kinds: tuple[FaultKind, ...]) -> tuple[Fault, ...]:
        return tuple(each for each in self.active if each.kind in kinds)

    async def keep_applied(self, mount: Mount, reader: DelaysReplay | None) -> None:
        """Apply each change of the faults, until cancelled. `reader` is the engine, if it is a reader's."""
        replay = [self._keep_replay_delayed(reader)] if reader else []
        await until_first_ends(self._keep_storage_slow(mount), *replay)

    async def _keep_storage_slow(self, mount: Mount) -> None:
        try:
            while True:
                await self._changed.until(lambda: self._active(OF_STORAGE) != self._of_storage)
                self._set_storage(mount, self._active(OF_STORAGE))
        finally:
            if self._of_storage:
                self._set_storage(mount, ())

    def _set_storage(self, mount: Mount, faults: tuple[Fault, ...]) -> None:
        self._of_storage = faults
        mount.delay_storage(self._wait_for_storage if faults else None)
        self._changed.set()
        self._on_change()

    async def _wait_for_storage(self) -> None:
        for fault in self._of_storage:
            if 100 * self._rng.random() < fault.percent:
                self.effects.add(fault.began_s)
                await self._wait_for(fault)

    async def _wait_for(self, fault: Fault) -> None:
        is_blocked = fault.kind is FaultKind.BLOCKED_STORAGE
        delay_s = None if is_blocked else fault.delay_s + fault.jitter_s * self._rng.random()
        await self._changed.until(lambda: fault not in self._of_storage, delay_s)

    async def _keep_replay_delayed(self, engine: DelaysReplay) -> None:
        self._of_replay = ()
        try:
            while True:
                await self._until_replay_changes(engine)
                wanted = self._active(OF_REPLAY)
                try:
                    await engine.delay_replay(max(map(_replay_delay_s, wanted), default=0.0))
                    self._of_replay, self._failure = wanted, None
                except EngineError as error:
                    self._failure = wanted, str(error)
                self._on_change()
                await self._changed.until(lambda: not self.problem, _RETRY_S)
        finally:
            self._of_replay = self._failure = None

    async def _until_replay_changes(self, engine: DelaysReplay) -> None:
        """Meanwhile, and once more at the end, look whether the faults in effect hold back a commit."""

        def has_changed() -> bool:
            return bool(self._failure) or self._active(OF_REPLAY) != self._of_replay

        self._counted &= set(faults := self._of_replay or ())
        while uncounted := set(faults) - self._counted:
            interval_s = min(max(max(map(_replay_delay_s, faults)) / 2, _LOOK_S[0]), _LOOK_S[1])
            is_last = await self._changed.until(has_changed, interval_s)
            with suppress(EngineError):
                if await engine.holds_commit():
                    self._counted |= uncounted
                    for each in uncounted:
                        await self.effects.send(each.began_s)
            if is_last:
                return
        await self._changed.until(has_changed)


def _replay_delay_s(fault: Fault) -> float:
    """Replay stops if its delay outlasts the fault."""
    return fault.delay_s if fault.kind is FaultKind.LAG else 2 * DURATION_S_MAX
