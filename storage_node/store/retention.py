"""Decides which part of a segment's history must stay readable.

The writer reports the lowest LSN that its own reads still use. The control plane sets the start of the volume's
retention window. Each pin retains one LSN. Everything that any of these three needs is retained. A pin expires unless
its holder renews it, and survives a change of writer. A nearly full disk shortens only the retention window.

Pins are kept only in memory, so a segment that has just been opened does not know them. It therefore collects no
garbage until every holder has had time to renew its pin. The manifest lists the LSNs that earlier pins have kept
readable.
"""

from collections.abc import Iterable

from storage_node.layers.coverage import NEWEST, RetainedHistory
from storage_node.layers.layer_map import LayerMap
from volume.ids import LSN_ZERO, Lsn


class Retention:
    """The garbage collection horizon of one segment, from its read floor, retention window and pins."""

    def __init__(self) -> None:
        self.read_floor = LSN_ZERO
        """The writer no longer reads below this LSN."""
        self.window_from = NEWEST
        """The start of the volume's retention window. NEWEST means that it retains no history."""
        self._disk_limit_from = LSN_ZERO
        """The disk has no space for history below this LSN, even if the retention window starts earlier."""
        self._pins: dict[str, tuple[Lsn, float]] = {}
        self._knows_pins = True
        self._knows_pins_s = 0.0

    def begin(self, retained_from: Lsn, kept_points: Iterable[Lsn], knows_pins_s: float) -> None:
        """Initialize a segment that was just opened.

        It retains everything until the control plane has set the retention window, and until `knows_pins_s`, when every
        holder has had time to renew its pin.
        """
        self.window_from = retained_from
        for point in kept_points:
            self.pin(f"kept from before: {point}", point, knows_pins_s)
        self._knows_pins = False
        self._knows_pins_s = knows_pins_s

    def set_window(self, window_from: Lsn) -> None:
        self.window_from = window_from

    def pin(self, holder: str, lsn: Lsn, until_s: float) -> None:
        """Keep this LSN readable until `until_s`. This replaces the holder's earlier pin."""
        self._pins[holder] = lsn, until_s

    def unpin(self, holder: str) -> None:
        self._pins.pop(holder, None)

    def expire_pins(self, now_s: float) -> None:
        """Remove pins that were not renewed in time."""
        self._pins = {holder: pin for holder, pin in self._pins.items() if pin[1] > now_s}
        self._knows_pins |= now_s >= self._knows_pins_s

    def shorten(self, layers: LayerMap) -> Lsn | None:
        """Give up the history before the next image, except for pins, to free disk space.

        Return the start of the remaining history, or None if there was nothing to give up.
        """
        ends = (info.lsn_to for info in layers.layers if info.kind == "image")
        begins = min((lsn for lsn in ends if lsn > layers.retained_from), default=None)
        if begins is None or begins > self.read_floor or begins <= self._disk_limit_from:
            return None
        self._disk_limit_from = begins
        return begins

    @property
    def kept(self) -> RetainedHistory:
        since = min(self.read_floor, max(self.window_from, self._disk_limit_from))
        return RetainedHistory(
            since if self._knows_pins else LSN_ZERO, frozenset(lsn for lsn, _ in self._pins.values())
        )
