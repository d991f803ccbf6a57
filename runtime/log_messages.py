"""The two messages of every commit: ordinary log, and its acknowledgement (proto/storage.proto)."""

from google.protobuf.message import DecodeError

from proto.storage_pb2 import AppendReply, AppendRequest
from volume.errors import VolumeError
from volume.frame import FrameHeader, split_frames
from volume.ids import GroupId, Lsn


def read_log(message: bytes) -> tuple[list[tuple[FrameHeader, bytes]], Lsn, Lsn] | None:
    """The checked frames, the VDL and the read floor of an AppendRequest. None if it says more than this, or is damaged."""
    try:
        request = AppendRequest.FromString(message)
        frames = [] if request.beat or request.membership else split_frames(request.frames)
    except (DecodeError, VolumeError):
        return None
    return (frames, Lsn(request.vdl), Lsn(request.read_floor)) if frames else None


def encode_ack(group: GroupId, scl: Lsn) -> bytes:
    """An AppendReply that tells the SCL of one group."""
    return AppendReply(group=[group], scl=[scl]).SerializeToString()


def read_ack(message: bytes) -> tuple[GroupId, Lsn] | None:
    """The group and the SCL of an AppendReply. None if it says more than this, or is damaged."""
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
