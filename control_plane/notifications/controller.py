"""Publishes each subscription's events in order.

A position is stored after its events are published, so a new leader may repeat an event, but skips none.
"""

import asyncio
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from prometheus_client import Metric

from control_plane.metadata.metadata import Metadata
from control_plane.notifications.rules import never_published, notification, pending_events
from control_plane.notifications.sns import NotPublished, publish
from control_plane.state.state import State
from control_plane.state.subscriptions import Subscription, advance, start_subscriptions, subscriptions_in
from runtime.clock import LONG_IDLE_TICK_S, Clock
from runtime.logs import get_logger
from runtime.loops import ErrorLog, run_loop
from runtime.metrics import gauge
from volume.errors import VolumeError

events = get_logger("control.notifications")

_RETRY_S_MAX: Final = 60.0


class _Failure(NamedTuple):
    """Why a subscription's next event is not published, and the back-off."""

    reason: str = ""
    delay_s: float = LONG_IDLE_TICK_S / 2
    retry_at_s: float = 0.0


class EventPublisher:
    """The controller of event subscriptions. `fallback_file` has the URL of this machine's `--aws-fallback`."""

    def __init__(self, metadata: Metadata, fallback_file: Path, clock: Clock, rng: random.Random) -> None:
        self._metadata = metadata
        self._fallback_file = fallback_file
        self._clock = clock
        self._rng = rng
        self._handled: State | None = None
        self._failures: dict[Subscription, _Failure] = {}
        """A changed subscription has none, and so is tried again at once."""

    async def run(self) -> None:
        await run_loop(
            self._publish_all, LONG_IDLE_TICK_S, errors=ErrorLog("subscriptions.put_off", VolumeError)
        )

    async def _publish_all(self) -> None:
        if (state := await self._metadata.state()) is self._handled and not self._failures:
            return
        if start_subscriptions(state) is not state:  # they were created during a rolling upgrade
            state = await self._metadata.change(start_subscriptions)
        subscriptions = list(subscriptions_in(state))
        self._failures = {it: self._failures[it] for it in subscriptions if it in self._failures}
        for each in subscriptions:
            is_due = self._failures.get(each, _Failure()).retry_at_s <= self._clock.monotonic()
            if is_due and each.position is not None and each.position < max(state.events, default=0):
                if (lost := min(state.events) - 1 - each.position) > 0:
                    events.warning("subscription.events_lost", subscription=each.name, at_most=lost)
                await self._metadata.change(advance, each, await self._publish(state, each))
        self._handled = state

    async def _publish(self, state: State, subscription: Subscription) -> int:
        """Publish up to the first failure, and return the new position."""
        for number, event in pending_events(state, subscription):
            try:
                await asyncio.to_thread(
                    publish, self._fallback_file, subscription.topic, notification(state, event)
                )
            except NotPublished as error:
                self._note_failure(subscription._replace(position=number - 1), str(error))
                return number - 1
        return max(state.events)

    def _note_failure(self, subscription: Subscription, reason: str) -> None:
        before = self._failures.get(subscription, _Failure())
        if reason != before.reason:
            events.warning("subscription.failed", subscription=subscription.name, reason=reason)
        delay_s = min(2 * before.delay_s, _RETRY_S_MAX)
        retry_at_s = self._clock.monotonic() + delay_s * self._rng.uniform(0.5, 1)
        self._failures[subscription] = _Failure(reason, delay_s, retry_at_s)

    def problems(self, state: State) -> Iterator[tuple[str, str]]:
        """Yield the name of each subscription that misses events, with the reason."""
        for each in subscriptions_in(state):
            if each in self._failures:
                yield each.name, self._failures[each].reason
            if missing := never_published(each):
                yield each.name, f"its sources have no events of these kinds: {', '.join(missing)}"

    def collect(self) -> Iterator[Metric]:
        """Yield the Prometheus metrics."""
        pending = gauge(
            "subscription_pending_events",
            "Events that an event subscription has yet to publish",
            by=["subscription"],
        )
        for each in subscriptions_in(state := self._metadata.known):
            pending.add_metric([each.name], len(list(pending_events(state, each))))
        yield pending
