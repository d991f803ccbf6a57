"""Applies the cluster's parameters (cluster/settings/parameters.py) to the engine, and restarts it on request.

A bad setting never keeps the engine from starting. The engine's own check filters out most of them. If a start
fails anyway, the next one uses the settings of the last successful start, and the one after that uses none.

The settings are kept on local disk. ALTER SYSTEM would store an invalid value on the volume, where it stops
every instance.
"""

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final

from cluster.security.clone_login import refusal_text
from cluster.security.secret_settings import without_secrets
from cluster.settings.aurora_parameters import Settings
from db_instance.engines.engine import (
    AppliedParameters,
    DesiredParameters,
    Engine,
    EngineError,
    EngineKilled,
    NotYet,
)
from runtime.clock import Clock
from runtime.logs import get_logger

events = get_logger("instance")

Check = Callable[[Mapping[str, str]], None]
"""Raises EngineError if the engine refuses these settings. It blocks while it runs a program."""

_RETRY_S: Final = (0.05, 2.0)
_APPLY_S: Final = 60.0
_KILLS_MAX: Final = 3
"""A start may be killed on a busy machine. If that happens repeatedly, the settings may ask for too much memory."""


class ParameterApplier:
    """Reconciles an engine with the desired parameters, across all its runs in one instance."""

    def __init__(self, check: Check, clock: Clock, on_change: Callable[[], None]) -> None:
        self.applied = AppliedParameters()
        self.restarts = 0
        """The value of `Assignment.restarts` with which the engine was started."""
        self._check = check
        self._clock = clock
        self._on_change = on_change
        self.desired = DesiredParameters()
        self._assigned_restarts = self._starting_restarts = 0
        self._changed = asyncio.Event()
        self._restart = asyncio.Event()
        self._checked: tuple[Settings, Settings, list[str]] = (), (), []
        """The settings that were checked last, the valid ones among them, and why the others are refused."""
        self._starting: Settings = ()
        self._last_good: Settings = ()
        self._failed: dict[Settings, str] = {}
        """Settings with which the engine did not start, and why."""
        self._kills = 0

    def take(self, desired: DesiredParameters, restarts: int) -> None:
        if (
            desired.parameters.settings != self.desired.parameters.settings
            or restarts > self._assigned_restarts
        ):
            self._failed.clear()
        if restarts > self._assigned_restarts:
            self._restart.set()
        if desired.parameters.version != self.desired.parameters.version:
            self._report(self.applied._replace(problem=""))  # the new parameters may solve it
        if desired != self.desired:
            self._changed.set()
        self.desired, self._assigned_restarts = desired, restarts

    def forget_checks(self) -> None:
        """Check the settings again at the next start, because the engine's binaries have changed."""
        self._checked, self._last_good = ((), (), []), ()
        self._failed.clear()

    async def prepare(self, engine: Engine) -> None:
        """Choose the settings for a start, and pass them to the engine. Call this before each start."""
        self._restart.clear()
        self._starting_restarts, desired = self._assigned_restarts, self.desired
        good, _ = await self._split_valid(desired.parameters.settings)
        self._starting = next((each for each in (good, self._last_good) if each not in self._failed), ())
        self._report(AppliedParameters())
        await engine.prepare(_with_settings(desired, self._starting))

    def falls_back(self, error: EngineError) -> bool:
        """Record a failed start. Return True if the next start will use other settings."""
        if not self._starting or isinstance(error, NotYet):
            return False
        if isinstance(error, EngineKilled):
            self._kills += 1
            if self._kills < _KILLS_MAX or self._starting == self._last_good:
                return False
        events.warning("options.left_out", reason=str(error))
        self._failed[self._starting] = f"it is running with its previous settings, because {error}"
        return True

    def note_ready(self) -> None:
        self._last_good, self._kills, self.restarts = self._starting, 0, self._starting_restarts
        self._starting = ()

    async def apply_login(self, engine: Engine) -> None:
        """Apply a clone's login before the instance reports that it serves. `keep_applied` repeats a failed attempt."""
        if self.desired.clone_login:
            await self._apply(engine, self.desired)

    async def until_restart(self) -> None:
        await self._restart.wait()

    async def keep_applied(self, engine: Engine) -> None:
        """Apply each change of the parameters to an engine that is ready, until cancelled."""
        delay_s = _RETRY_S[0]
        while True:
            self._changed.clear()
            if await self._apply(engine, self.desired):
                delay_s = _RETRY_S[0]
                await self._changed.wait()
            else:
                await self._clock.sleep(delay_s)
                delay_s = min(1.5 * delay_s, _RETRY_S[1])

    async def _apply(self, engine: Engine, desired: DesiredParameters) -> bool:
        good, refusals = await self._split_valid(desired.parameters.settings)
        try:
            async with asyncio.timeout(_APPLY_S):
                applied = await engine.apply(_with_settings(desired, good))
        except NotYet:
            return False
        except (EngineError, TimeoutError) as error:
            if desired.parameters.version != self.applied.version:
                self._report(self.applied._replace(problem=str(error) or "the engine does not answer"))
            return False
        problems = [*refusals, self._failed.get(good, ""), applied.problem]
        if desired.clone_login and applied.login_refusal:
            problems.append(refusal_text(desired.clone_login.user, applied.login_refusal))
        applied = applied._replace(
            problem="; ".join(filter(None, problems)),
            without_effect=desired.without_effect + applied.without_effect,
        )
        if (applied := self._redacted(applied)) != self.applied:
            events.info("options.applied", **applied._asdict())
        self._report(applied)
        return True

    async def _split_valid(self, settings: Settings) -> tuple[Settings, list[str]]:
        if not settings:
            return (), []
        if settings != self._checked[0]:
            self._checked = settings, *await asyncio.to_thread(split_valid, self._check, settings)
        return self._checked[1:]

    def _redacted(self, applied: AppliedParameters) -> AppliedParameters:
        """Every viewer sees the problem in `status`."""
        return applied._replace(problem=without_secrets(applied.problem, self.desired.parameters.settings))

    def _report(self, applied: AppliedParameters) -> None:
        applied = self._redacted(applied)
        if applied != self.applied:
            self.applied = applied
            self._on_change()


def split_valid(check: Check, settings: Settings, good: Settings = ()) -> tuple[Settings, list[str]]:
    """Return `good` plus the settings that the engine accepts in addition, and the reasons why it refuses the others."""
    try:
        check(dict(good + settings))
    except EngineError as error:
        if len(settings) == 1:
            return good, [f"{settings[0][0]} is ignored: {str(error).partition(': ')[2]}"]
        half = len(settings) // 2
        good, first = split_valid(check, settings[:half], good)
        good, second = split_valid(check, settings[half:], good)
        return good, first + second
    return good + settings, []


def _with_settings(desired: DesiredParameters, settings: Settings) -> DesiredParameters:
    return desired._replace(parameters=replace(desired.parameters, settings=settings))
