"""Gives each stripe of a protection group a home: the segment that serves its reads. Pure.

A node then caches only its own stripes, so the memories and the disks of all homes add up.
"""

from collections.abc import Mapping, Sequence
from functools import cache, lru_cache
from hashlib import blake2b
from math import log
from typing import Final, NamedTuple

from volume.quorum_set import Member
from volume_client.reading.read_plan import ReadZones

STRIPE_PAGES: Final = 1024
_STRIPES: Final = 256
"""The assignment repeats after this many stripes."""

_ALTERNATING_STRIPES: Final = 16
"""Disks with room serve this many neighbouring stripes, so only one node's kernel reads ahead for a scan."""

_DEGRADED_FACTOR: Final = 4
"""A saturated disk is no home while another one completes this many times its requests."""

Homes = Sequence[Member]
"""The home of page P is at the index `P // STRIPE_PAGES % len(homes)`."""


class NodeDisk(NamedTuple):
    """A node's report about its disk. proto/storage.proto describes the fields."""

    device: str
    is_saturated: bool
    was_saturated: bool
    requests_per_s: float
    latency_s: float
    weight: float


def alternating(members: Sequence[Member]) -> Homes:
    return [member for member in members for _ in range(_ALTERNATING_STRIPES)]


def weighted_homes(
    able: Sequence[Member], disks: Mapping[str, NodeDisk], own_az: str, zones: ReadZones
) -> Homes:
    """Return the homes by the load of the disks; none if reads should go to the nearest quick nodes.

    `disks` has only the nodes that answer.
    """
    homes = {member: disks[member.node] for member in able if member.node in disks}
    near = {member: disk for member, disk in homes.items() if member.az == own_az}
    if zones is ReadZones.OWN:
        homes = near
    elif zones is ReadZones.AUTO:
        has_room = not any(disk.was_saturated for disk in (near or homes).values())
        if has_room or len({disk.device for disk in homes.values()}) == 1:
            return ()
    least = max((disk.requests_per_s for disk in homes.values()), default=0.0) / _DEGRADED_FACTOR
    weights = tuple(
        (member, disk.weight)
        for member, disk in homes.items()
        if not disk.is_saturated or disk.requests_per_s >= least
    )
    return _by_rendezvous(weights)


@lru_cache(maxsize=256)
def _by_rendezvous(weights: tuple[tuple[Member, float], ...]) -> Homes:
    """Weighted rendezvous hashing: a change of one member moves only stripes from or to that member."""
    scores = [[weight * score for score in _scores(member.slot)] for member, weight in weights]
    return tuple(weights[stripe.index(max(stripe))][0] for stripe in zip(*scores, strict=True))


@cache
def _scores(slot: int) -> list[float]:
    hashes = (blake2b(b"%d %d" % (slot, stripe), digest_size=4).digest() for stripe in range(_STRIPES))
    return [-1 / log((int.from_bytes(each) + 0.5) / 2**32) for each in hashes]
