"""Records a segment's failures, and tells its watcher of them and of other changes."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from runtime.logs import get_logger
from storage_node.segment.condition import SegmentHealth, is_disk_error
from volume.errors import CorruptPage, SegmentFailed
from volume.ids import SegmentId, VolumeId

events = get_logger("storage_node.segment")


def _nothing() -> None:
    pass


class ConditionMonitor:
    """The health of one segment, with the reason for a failure."""

    def __init__(self, volume: VolumeId, id: SegmentId) -> None:
        self.health = SegmentHealth.HEALTHY
        self.failure: str | None = None
        self.by_disk = False
        """True if a disk error caused the failure."""
        self.wake: Callable[[], object] = _nothing
        """Tells the node's background tasks that the segment has changed (activity.py)."""
        self._volume = volume
        self._id = id
        self._watcher: Callable[[bool], None] | None = None

    def watch(self, watcher: Callable[[bool], None] | None) -> None:
        """Set the function that learns of every change other than new log, before anybody else does.

        Its argument is True if the segment has failed or is closed.
        """
        self._watcher = watcher

    def wake_with(self, wake: Callable[[], object] | None) -> None:
        self.wake = wake or _nothing

    def on_change(self, *, is_final: bool = False) -> None:
        self.wake()
        if self._watcher is not None:
            self._watcher(is_final)

    def on_promise(self) -> None:
        """Tell only the watcher. A promise gives no background task any work."""
        if self._watcher is not None:
            self._watcher(False)

    def fail(
        self, why: str, health: SegmentHealth = SegmentHealth.FAILED, cause: BaseException | None = None
    ) -> None:
        """Mark the segment as failed. From now on it rejects all requests: reads, log and promises."""
        if self.health.may_become(health):
            self.health, self.failure, self.by_disk = health, why, is_disk_error(cause)
            self.on_change(is_final=True)
            if health is not SegmentHealth.DROPPED:
                events.error("segment.failed", segment=str(self._id), volume=self._volume, reason=why)

    def on_repaired(self) -> None:
        """Mark a corrupt segment as healthy, unless a worse failure has occurred meanwhile."""
        if self.health.may_become(SegmentHealth.HEALTHY):
            self.health, self.failure, self.by_disk = SegmentHealth.HEALTHY, None, False
            self.wake()

    @contextmanager
    def detecting_corruption(self) -> Iterator[None]:
        """Mark the segment as corrupt if a layer fails in the block, so that it is repaired.
        Raises CorruptPage."""
        try:
            yield
        except (CorruptPage, OSError) as error:
            raise self.mark_corrupt(error) from error

    def mark_corrupt(self, error: CorruptPage | OSError) -> CorruptPage:
        """Record that a layer has failed with this error. Return the error to raise."""
        self.fail(f"{type(error).__name__}: {error}", SegmentHealth.CORRUPT, error)
        return CorruptPage(f"use {self._id}: {error}")

    def check_intact(self) -> None:
        if self.failure is not None:
            raise SegmentFailed(f"use {self._id}: {self.failure}")

    def check_not_dropped(self) -> None:
        if self.health is SegmentHealth.DROPPED:
            self.check_intact()
