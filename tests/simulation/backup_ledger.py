"""The model of backups.py: every commit of every writer, and the volume that each cluster used at each time."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from volume.ids import LSN_ZERO, Lsn, PageNumber, VolumeId


@dataclass(frozen=True, eq=False, slots=True)
class Entry:
    """One commit. It writes its number into each page that it does not empty."""

    number: int
    volume: VolumeId
    lsn: Lsn
    time_us: int
    pages: Mapping[PageNumber, int] = field(repr=False)
    """All non-empty pages after this commit."""
    parent: "Entry | None" = field(repr=False)

    def history(self) -> Iterator["Entry"]:
        entry: Entry | None = self
        while entry is not None:
            yield entry
            entry = entry.parent


class CommitLedger:
    """The record of all commits, against which restores are checked."""

    def __init__(self) -> None:
        self.entries = [Entry(0, VolumeId(1), LSN_ZERO, 0, {}, None)]
        self.durable: dict[VolumeId, Entry] = {}
        """The newest commit that a volume must keep: it was acknowledged, read, or restored."""
        self.origins: dict[VolumeId, Entry] = {}
        self.used: dict[str, list[tuple[int, VolumeId]]] = {}
        """By cluster: its volumes, each with the time from which the cluster used it."""

    def identify(self, what: str, pages: Mapping[PageNumber, int]) -> Entry:
        entry = self.entries[max(pages.values(), default=0)]
        assert pages == entry.pages, (
            f"{what} has {pages}, a state that never existed; {entry} has {entry.pages}"
        )
        return entry

    def at_lsn(self, volume: VolumeId, lsn: Lsn) -> Entry:
        inherited = self.origins[volume].history() if volume in self.origins else self.entries[:1]
        own = (each for each in self.entries if each.volume == volume)
        found = next((each for each in (*own, *inherited) if each.lsn == lsn), None)
        assert found is not None, f"no commit of volume {volume} ends at lsn {lsn}"
        return found

    def note_durable(self, volume: VolumeId, entry: Entry) -> None:
        """Record a durable commit. All durable commits of a volume must form one history."""
        older, newer = sorted((self.durable.get(volume, entry), entry), key=lambda each: each.number)
        assert older in newer.history(), f"{older} counted as durable, and {newer} does not follow it"
        self.durable[volume] = newer

    def volume_at(self, cluster: str, time_us: int) -> VolumeId:
        return [volume for since_us, volume in self.used[cluster] if since_us < time_us][-1]

    def verify(self, cluster: str, time_us: int, found: Entry) -> None:
        """Check the commit that a restore to this time has produced."""
        volume = self.volume_at(cluster, time_us)
        self.note_durable(volume, found)
        wanted = next(each for each in self.durable[volume].history() if each.time_us <= time_us)
        assert found is wanted, f"{cluster} at {time_us} is restored as {found}, and was {wanted}"
