"""The time that a writer stamps on its commits. It is the deployment's time, even if this machine's clock is wrong."""

from contextlib import suppress
from typing import Final

from runtime.clock import SKEW_S, Clock
from runtime.logs import get_logger
from volume.errors import VolumeError
from volume_client.control_client import VolumeControl

events = get_logger("volume_client.clock")

_COMPARE_S: Final = 10.0


class CommitClock:
    """This machine's wall clock, plus its last measured difference from the control plane's."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.correction_s = 0.0
        self._compared_s = clock.monotonic()
        self._start_s = clock.now() - clock.monotonic()
        """The wall time at which the monotonic clock began. It changes when the wall clock is set."""

    def now(self) -> float:
        return self._clock.now() + self.correction_s

    def note(self, deployment_s: float, asked_s: float) -> None:
        """Take the time in an answer of the control plane. `asked_s`: when it was asked, by the monotonic clock."""
        if not deployment_s:  # an older control plane
            return
        # The control plane has read its clock at some moment of the request, so the difference lies in a range.
        least_s = deployment_s - self._clock.now()
        most_s = least_s + self._clock.monotonic() - asked_s
        if least_s - SKEW_S <= 0 <= most_s + SKEW_S:
            self.correction_s = 0.0
        elif not least_s - SKEW_S / 2 <= self.correction_s <= most_s + SKEW_S / 2:
            self.correction_s = least_s
            events.warning("clock.corrected", by_s=round(least_s, 3))

    def is_due(self) -> bool:
        """Is it time to compare the clocks again? Call this at each heartbeat."""
        monotonic_s = self._clock.monotonic()
        before_s, self._start_s = self._start_s, self._clock.now() - monotonic_s
        if abs(self._start_s - before_s) > SKEW_S:
            self.correction_s = 0.0  # it was measured against the clock's old setting
        elif monotonic_s - self._compared_s < _COMPARE_S:
            return False
        self._compared_s = monotonic_s
        return True

    async def compare(self, control: VolumeControl) -> None:
        """While the control plane is down, the last correction stays."""
        asked_s = self._clock.monotonic()
        with suppress(VolumeError):
            self.note((await control.look()).clock_s, asked_s)
