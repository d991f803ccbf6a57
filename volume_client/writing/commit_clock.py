"""The clock for commit stamps. It shows the deployment's time, even if this machine's clock is wrong."""

from contextlib import suppress
from typing import Final

from runtime.clock import SKEW_S, Clock
from runtime.logs import get_logger
from volume.errors import VolumeError
from volume_client.control_client import VolumeControl

events = get_logger("volume_client.clock")

_COMPARE_S: Final = 10.0


class CommitClock:
    """This machine's wall clock, plus its last measured offset from the control plane's clock."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.correction_s = 0.0
        self._compared_s = clock.monotonic()
        self._start_s = clock.now() - clock.monotonic()
        """The wall-clock time at which the monotonic clock started. It changes when the wall clock is stepped."""

    def now(self) -> float:
        return self._clock.now() + self.correction_s

    def note(self, deployment_s: float, asked_s: float) -> None:
        """Update the offset from the time in a control plane response. `asked_s` is the monotonic time of the request."""
        # The control plane read its clock at some time during the request, so the offset lies in a range.
        least_s = deployment_s - self._clock.now()
        most_s = least_s + self._clock.monotonic() - asked_s
        if least_s - SKEW_S <= 0 <= most_s + SKEW_S:
            self.correction_s = 0.0
        elif not least_s - SKEW_S / 2 <= self.correction_s <= most_s + SKEW_S / 2:
            self.correction_s = least_s
            events.warning("clock.corrected", by_s=round(least_s, 3))

    def is_due(self) -> bool:
        """Return whether the clocks should be compared again. Call this at each heartbeat."""
        monotonic_s = self._clock.monotonic()
        before_s, self._start_s = self._start_s, self._clock.now() - monotonic_s
        if abs(self._start_s - before_s) > SKEW_S:
            self.correction_s = 0.0  # it was measured before the clock was stepped
        elif monotonic_s - self._compared_s < _COMPARE_S:
            return False
        self._compared_s = monotonic_s
        return True

    async def compare(self, control: VolumeControl) -> None:
        """Measure the offset again. While the control plane is down, the last correction stays in use."""
        asked_s = self._clock.monotonic()
        with suppress(VolumeError):
            self.note((await control.look()).clock_s, asked_s)
