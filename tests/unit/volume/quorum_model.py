"""A notation for a group's members, one word per slot: in `a b c d e f+g`, G is filling beside F, and in `+g`
without F.
"""

from volume.quorum_set import Member, QuorumSet


def quorum_set(words: str, epoch: int = 1) -> QuorumSet:
    return QuorumSet(epoch, members(words))


def members(words: str) -> tuple[Member, ...]:
    return tuple(
        Member(slot, node, f"{node}:1", f"az{slot // 2 + 1}", filling=bool(place))
        for slot, word in enumerate(words.split())
        for place, node in enumerate(word.split("+"))
        if node
    )
