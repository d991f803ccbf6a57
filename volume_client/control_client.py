"""A volume's client of the control plane: requests an epoch, a new protection group, or the current memberships."""

from dataclasses import dataclass
from functools import lru_cache
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from clients.control import CONTROL
from proto import control_pb2
from runtime.rpc.storage_messages import membership_of
from runtime.rpc.transport import Transport
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME, Epoch, GroupId, Lsn, VolumeId
from volume.limits import CALL_TIMEOUT_S, PAGE_SIZE_BYTES
from volume.quorum_set import QuorumSet
from volume.read_point import Ancestor, ReadPoint

_TIMEOUT_S: Final = 10.0
"""Creating a group's six segments takes several disk syncs on each of six nodes."""

_Request = control_pb2.OpenVolumeRequest | control_pb2.GetVolumeRequest | control_pb2.AddGroupRequest


@dataclass(frozen=True, slots=True)
class VolumeLayout:
    """A volume as the control plane knows it: its newest epoch, and the members of each protection group."""

    volume: VolumeId
    name: str
    epoch: Epoch
    pages_per_group: int
    groups: dict[GroupId, QuorumSet]
    """Successive layouts share this object while no group changes."""
    lease_left_s: float = 0.0
    """The remaining lease that the control plane has granted to an older writer, during which it may still serve reads."""
    first_opened_us: int = 0
    """Distinguishes this volume from another deployment's volume with the same ID. 0 if unknown."""
    clock_s: float = 0.0
    """The deployment's time when the control plane responded. 0 if unknown."""
    ancestors: tuple[Ancestor, ...] = ()
    """For a fork: its source, that one's source, and so on. The list may end early."""


class _Groups(NamedTuple):
    """The part of a layout that the control plane sends only when it has changed."""

    version: bytes
    members: dict[GroupId, QuorumSet]
    ancestors: tuple[Ancestor, ...]


class VolumeControl:
    """The control plane RPCs that one instance makes for one volume."""

    def __init__(self, transport: Transport, address: str, instance: str, volume: str = MAIN_VOLUME) -> None:
        self.transport = transport
        """The transport, which also reaches the storage nodes."""
        self._address = address
        self.instance = instance
        self._volume = volume
        self._known = _Groups(b"", {}, ())

    async def open_volume(self) -> VolumeLayout:
        """Obtain a new epoch. A segment that has promised this epoch rejects every older writer."""
        request = control_pb2.OpenVolumeRequest(instance=self.instance, volume=self._volume)
        return await self._ask(request)

    async def add_group(self, group: GroupId, epoch: Epoch) -> VolumeLayout:
        """Create `group` unless it exists, and return the layout. Raises StaleEpoch."""
        request = control_pb2.AddGroupRequest(volume=self._volume, group=group, epoch=epoch)
        return await self._ask(request)

    async def confirm(self, epoch: Epoch, timeout_s: float) -> VolumeLayout:
        """Return the current layout. Raises StaleEpoch if a newer epoch than ours was granted."""
        request = control_pb2.GetVolumeRequest(volume=self._volume, epoch=epoch)
        return await self._ask(request, timeout_s)

    async def look(self) -> VolumeLayout:
        """Return the current layout without checking an epoch."""
        return await self.confirm(Epoch(0), CALL_TIMEOUT_S)

    async def _ask(self, request: _Request, timeout_s: float = _TIMEOUT_S) -> VolumeLayout:
        groups = self._known  # a concurrent request may replace it
        request.known_layout = groups.version
        volume = await CONTROL.ask(self.transport, self._address, request, control_pb2.Volume, timeout_s)
        if volume.layout_version != groups.version:
            groups = self._known = _groups_of(volume)
        return layout_of(volume, groups)


def layout_of(volume: control_pb2.Volume, known: _Groups | None = None) -> VolumeLayout:
    """`known` has the groups if the message leaves them out."""
    groups = known or _groups_of(volume)
    return VolumeLayout(
        VolumeId(volume.volume),
        volume.name,
        Epoch(volume.epoch),
        volume.segment_size // PAGE_SIZE_BYTES,
        groups.members,
        volume.lease_left_ms / 1000,
        volume.first_opened_us,
        volume.clock_s,
        groups.ancestors,
    )


def _groups_of(volume: control_pb2.Volume) -> _Groups:
    """Raises InvalidRequest if the reply is inconsistent."""
    try:
        layout = control_pb2.Layout.FromString(volume.layout)
        distinct = list(map(_membership, layout.membership))
        members = {GroupId(group): distinct[at] for group, at in enumerate(layout.membership_of)}
    except (DecodeError, IndexError):
        raise InvalidRequest(f"read the layout of {volume.name}: it is malformed") from None
    return _Groups(volume.layout_version, members, tuple(map(_ancestor, layout.ancestor)))


@lru_cache(maxsize=4096)
def _membership(encoded: bytes) -> QuorumSet:
    group = control_pb2.Group.FromString(encoded)
    return membership_of(group.membership_epoch, group.member, "read the members of a group")


def _ancestor(it: control_pb2.Ancestor) -> Ancestor:
    ends = {GroupId(group): Lsn(end) for group, end in zip(it.group, it.group_end, strict=True)}
    return Ancestor(
        VolumeId(it.volume), it.first_opened_us, ReadPoint(Lsn(it.lsn), Epoch(it.timeline_epoch), ends)
    )
