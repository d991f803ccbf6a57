"""Codecs for the common-case messages between writer and storage node: log, acknowledgement, heartbeat and its reply."""

from typing import Final

from google.protobuf.message import DecodeError

from proto.storage_pb2 import AppendReply, AppendRequest
from volume.errors import VolumeError
from volume.frame import HEADER_SIZE, FrameHeader, split_frames
from volume.ids import Epoch, GroupId, Lsn, VolumeId

_FRAMES_KEY: Final = bytes([AppendRequest.FRAMES_FIELD_NUMBER << 3 | 2])
"""Field number and wire type, as in https://protobuf.dev/programming-guides/encoding."""
_HEARTBEAT_KEY: Final = bytes([AppendReply.BEAT_FIELD_NUMBER << 3])


def _varint(value: int) -> bytes:
    found = bytearray()
    while value > 0x7F:
        found.append(value & 0x7F | 0x80)
        value >>= 7
    found.append(value)
    return bytes(found)


def encode_log(volume: VolumeId, epoch: Epoch, vdl: Lsn, frames: list[bytes]) -> bytes:
    """Encode an AppendRequest whose read floor is the VDL.
    `frames` is encoded by hand, since protobuf would copy it twice."""
    head = AppendRequest(volume=volume, epoch=epoch, vdl=vdl, read_floor=vdl).SerializeToString()
    return b"".join([head, _FRAMES_KEY, _varint(sum(map(len, frames))), *frames])


def read_log(message: bytes) -> tuple[list[tuple[FrameHeader, bytes]], Lsn, Lsn] | None:
    """Return the verified frames, the VDL and the read floor of an AppendRequest, or None if it has
    other content or is corrupt."""
    try:
        request = AppendRequest.FromString(message)
        frames = [] if request.beat or request.membership else split_frames(request.frames)
    except (DecodeError, VolumeError):
        return None
    return (frames, Lsn(request.vdl), Lsn(request.read_floor)) if frames else None


def read_heartbeat(message: bytes) -> AppendRequest | None:
    """Decode an AppendRequest that is only a heartbeat. Return None if it has log or memberships, or is corrupt."""
    if len(message) > HEADER_SIZE:
        return None
    try:
        request = AppendRequest.FromString(message)
    except DecodeError:
        return None
    return request if request.beat and not request.frames and not request.membership else None


def read_confirmation(message: bytes) -> int:
    """Return the heartbeat that an AppendReply confirms, or 0 if the reply has other content or is corrupt."""
    if not message.startswith(_HEARTBEAT_KEY):
        return 0
    try:
        heartbeat = AppendReply.FromString(message).beat
    except DecodeError:
        return 0
    return heartbeat if len(message) == len(_HEARTBEAT_KEY) + (heartbeat.bit_length() + 6) // 7 else 0


def encode_ack(group: GroupId, scl: Lsn) -> bytes:
    """Encode an AppendReply with the SCL of one group."""
    return AppendReply(group=[group], scl=[scl]).SerializeToString()


def read_ack(message: bytes) -> tuple[GroupId, Lsn] | None:
    """Return the group and the SCL of an AppendReply, or None if it has other content or is corrupt."""
    try:
        reply = AppendReply.FromString(message)
    except DecodeError:
        return None
    groups, scls = reply.group, reply.scl
    if (
        reply.beat
        or reply.newer
        or reply.failed_group
        or reply.lacks_room
        or not len(groups) == len(scls) == 1
    ):
        return None
    return GroupId(groups[0]), Lsn(scls[0])
