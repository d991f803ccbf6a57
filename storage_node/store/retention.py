"""Decides which part of a segment's history must stay readable.

The writer reports the lowest LSN that its own reads still use. The control plane sets the start of the volume's
retention window. Each pin retains one LSN. Everything that any of these three needs is retained. A pin expires unless
its holder renews it, and survives a change of writer. A nearly full disk shortens only the retention window.

Pins are kept only in memory, so a segment that has just been opened does not know them. It therefore collects no
garbage until every holder has had time to renew its pin. The manifest lists the LSNs that earlier pins have kept
readable.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

from storage_node.layers.coverage import NEWEST, RetainedHistory
from storage_node.layers.layer_map import LayerMap
from volume.ids import LSN_ZERO, Lsn


@dataclass(slots=True)
class _Holds:
    """The window and the pins of a volume. All its segments on a node share this object."""

    window_from: Lsn | None = None
    pins: dict[str, tuple[Lsn, float]] = field(default_factory=dict)


class Retention:
    """The garbage collection horizon of one segment, from its read floor, retention window and pins."""

    def __init__(self) -> None:
        self.read_floor = LSN_ZERO
        """The writer no longer reads below this LSN."""
        self._holds = _Holds()
        self._first_window_from = NEWEST
        self._disk_limit_from = LSN_ZERO
        """The disk has no space for history below this LSN, even if the retention window starts earlier."""
        self._kept_from_before: tuple[Lsn, ...] = ()
        self._knows_pins = True
        self._knows_pins_s = 0.0

    def begin(self, retained_from: Lsn, kept_points: Iterable[Lsn], knows_pins_s: float) -> None:
        """Initialize a segment that was just opened.

        It retains everything until the control plane has set the retention window, and until `knows_pins_s`, when every
        holder has had time to renew its pin.
        """
        self._first_window_from, self._kept_from_before = retained_from, tuple(kept_points)
        self._knows_pins = False
        self._knows_pins_s = knows_pins_s

    def share_with(self, other: "Retention") -> None:
        """Use the window and the pins of another segment of the volume."""
        self._holds = other._holds

    @property
    def volume_window(self) -> Lsn | None:
        """What the control plane has set since the node started."""
        return self._holds.window_from

    @property
    def window_from(self) -> Lsn:
        """The start of the retention window. NEWEST means that it retains no history."""
        return self._first_window_from if self.volume_window is None else self.volume_window

    def raise_read_floor(self, lsn: Lsn) -> None:
        self.read_floor = max(self.read_floor, lsn)

    def set_window(self, window_from: Lsn) -> None:
        self._holds.window_from = window_from

    def pin(self, holder: str, lsn: Lsn, until_s: float) -> None:
        """Keep this LSN readable until `until_s`. This replaces the holder's earlier pin."""
        self._holds.pins[holder] = lsn, until_s

    def unpin(self, holder: str) -> None:
        self._holds.pins.pop(holder, None)

    def expire_pins(self, now_s: float) -> None:
        """Remove pins that were not renewed in time."""
        self._holds.pins = {holder: pin for holder, pin in self._holds.pins.items() if pin[1] > now_s}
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
        points = frozenset(lsn for lsn, _ in self._holds.pins.values())
        if self._knows_pins:
            return RetainedHistory(since, points)
        return RetainedHistory(LSN_ZERO, points.union(self._kept_from_before))
