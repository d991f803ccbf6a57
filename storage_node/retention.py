"""Which part of a segment's history must stay readable.

The writer tells the lowest LSN that its own reads still use. The control plane tells where the volume's window begins.
Each pin keeps one LSN. Everything that one of these three needs is kept. A pin ends unless its holder renews it; a new
writer does not end it. A disk that is nearly full shortens the window, and nothing else.

Pins are in memory. A segment that has just been opened does not know them. So it collects nothing until every holder has
had time to renew its pin. The manifest names the LSNs that earlier pins have kept readable.
"""

from collections.abc import Iterable

from storage_node.layers.coverage import NEWEST, RetainedHistory
from storage_node.layers.layer_map import LayerMap
from volume.ids import LSN_ZERO, Lsn


class Retention:
    def __init__(self) -> None:
        self.read_floor = LSN_ZERO
        """The writer no longer reads below this LSN."""
        self.window_from = NEWEST
        """The volume's window begins here. NEWEST: it keeps no history."""
        self._pressed_from = LSN_ZERO
        """The disk has no room for older history, even if the window begins earlier."""
        self._pins: dict[str, tuple[Lsn, float]] = {}
        self._knows_pins = True
        self._knows_pins_s = 0.0

    def begin(self, retained_from: Lsn, kept_points: Iterable[Lsn], knows_pins_s: float) -> None:
        """Called when the segment is opened. It keeps everything until the control plane has told the window, and until
        `knows_pins_s`, when every holder has had time to renew its pin."""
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
        """Give up the history before the next image, except pins, because the disk needs room. Returns where the remaining
        history begins; None if there was nothing to give up."""
        ends = (info.lsn_to for info in layers.layers if info.kind == "image")
        begins = min((lsn for lsn in ends if lsn > layers.retained_from), default=None)
        if begins is None or begins > self.read_floor or begins <= self._pressed_from:
            return None
        self._pressed_from = begins
        return begins

    @property
    def kept(self) -> RetainedHistory:
        since = min(self.read_floor, max(self.window_from, self._pressed_from))
        return RetainedHistory(
            since if self._knows_pins else LSN_ZERO, frozenset(lsn for lsn, _ in self._pins.values())
        )
