"""Converts the messages of proto/storage.proto that several services use: memberships, segment tails and pages."""

from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Final, cast

from proto import storage_pb2 as pb
from volume.errors import InvalidRequest
from volume.ids import GroupId, Lsn, PageNumber, VolumeId
from volume.packed_pages import PackedPages
from volume.page_parts import PageParts
from volume.quorum_set import Member, QuorumSet, membership_problem
from volume.recovery import SegmentTail
from volume.timeline import Timeline

STATUS_ROW: Final = (
    "volume",
    "group",
    "slot",
    "scl",
    "known_vdl",
    "promised_epoch",
    "timeline_epoch",
    "membership_epoch",
    "hot_bytes",
    "retained_from",
    "delta_layers",
    "image_layers",
    "layer_bytes",
    "history_bytes",
    "shared_bytes",
)
"""The fields of a SegmentStatus in `NodeStatusReply.rows`. Other releases rely on this order and length."""


def membership_of(epoch: int, messages: Iterable[pb.Member], doing: str) -> QuorumSet:
    """Decode a membership. Raises InvalidRequest unless the members form a valid group."""
    members = tuple(
        Member(it.slot, it.node, it.address, it.az, it.filling, tuple(it.more_slots)) for it in messages
    )
    problem = membership_problem(members)
    if problem or epoch < 1:
        raise InvalidRequest(f"{doing}: {problem or 'no membership epoch'}")
    return QuorumSet(epoch, members)


def membership_message(volume: VolumeId, group: GroupId, membership: QuorumSet) -> pb.Membership:
    return pb.Membership(
        volume=volume,
        group=group,
        epoch=membership.epoch,
        member=[
            pb.Member(
                slot=each.slot,
                node=each.node,
                address=each.address,
                az=each.az,
                filling=each.filling,
                more_slots=each.more_slots,
            )
            for each in membership.members
        ],
    )


def pages_message(id: int, found: PackedPages, asked: Sequence[PageNumber]) -> pb.ReadPagesReply:
    blocks, block_crcs, singles = found
    if not singles:
        return pb.ReadPagesReply(id=id, block=blocks, block_crc=block_crcs)
    described = list(singles.values()) if blocks else [singles[page] for page in asked]
    lsns, images, image_crcs, records = zip(*described, strict=True)
    return pb.ReadPagesReply(
        id=id,
        block=blocks,
        block_crc=block_crcs,
        page=singles.keys() if blocks else None,
        page_lsn=lsns,
        image_size=map(len, images),
        image_crc=image_crcs,
        records_size=map(len, records),
        parts=b"".join(chain.from_iterable(zip(images, records, strict=True))),
    )


def pages_of(reply: pb.ReadPagesReply, asked: Sequence[PageNumber]) -> PackedPages:
    """Decode the reply to a read. Raises InvalidRequest if it is inconsistent, or does not match the request."""
    blocks = reply.block[:]
    described = cast("list[PageNumber]", reply.page[:]) if blocks else asked
    return PackedPages(blocks, reply.block_crc[:], _singles_of(reply, described) if described else {})


def _singles_of(reply: pb.ReadPagesReply, pages: Sequence[PageNumber]) -> dict[PageNumber, PageParts]:
    singles = {}
    data, at = reply.parts, 0
    columns = reply.page_lsn[:], reply.image_size[:], reply.image_crc[:], reply.records_size[:]
    try:
        for page, lsn, image_size, image_crc, records_size in zip(pages, *columns, strict=True):
            records_at = at + image_size
            end = records_at + records_size
            singles[page] = PageParts(Lsn(lsn), data[at:records_at], image_crc, data[records_at:end])
            at = end
    except ValueError:
        raise InvalidRequest(
            f"read {len(pages)} pages from {pages[0]}: the answer has another number of them"
        ) from None
    return singles


def tail_of(
    group: GroupId, slot: int, reply: pb.PromiseReply, timeline: Timeline | None = None
) -> SegmentTail:
    """Decode the reply to a promise, whose timeline may have come separately. Raises InvalidRequest if it is inconsistent."""
    firsts, lasts = reply.run_first, reply.run_last
    if len(firsts) != len(lasts):
        raise InvalidRequest(f"read tail of pg{group}/{slot}: runs do not pair up")
    return SegmentTail(
        group,
        slot,
        Lsn(reply.scl),
        Lsn(reply.known_vdl),
        timeline or Timeline.decode(reply.timeline),
        tuple(zip(map(Lsn, firsts), map(Lsn, lasts), strict=True)) if firsts else (),
        tuple(map(Lsn, reply.cpl)) if reply.cpl else (),
        Lsn(reply.chain_base),
        reply.newest_commit_us,
    )
