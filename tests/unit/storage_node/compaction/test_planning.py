"""Which layers compaction rewrites in one step, and which it leaves as they are."""

from dataclasses import replace

import pytest

from storage_node.compaction.planning import Exemptions, plan
from storage_node.layers.coverage import NEWEST, LayerInfo, RetainedHistory, replaced_by
from volume.ids import Lsn

_PAGES = {"b": 1, "d": 1, "D": 100_000, "i": 1, "I": 100_000}


def _layers(text: str) -> tuple[LayerInfo, ...]:
    """A letter for each layer and LSN, oldest first: bulk delta, delta, image. Capitals are large."""
    found = [
        LayerInfo(f"{sign}{at}", "image" if sign in "iI" else "delta", Lsn(at), Lsn(at + 1), _PAGES[sign], 9)
        for at, sign in enumerate(text)
    ]
    return tuple(reversed(found))


def _end(info: LayerInfo) -> Lsn:
    return info.lsn_to


@pytest.mark.parametrize(
    ("why", "text", "since", "shared_end", "step"),
    [
        ("a step reads at most 64 deltas", 80 * "d", 0, 0, ("images", 0, 64)),
        ("also large ones", 9 * "D", 0, 0, ("images", 0, 9)),
        ("an image ends where a fork does", 9 * "d", 0, 3, ("images", 0, 3)),
        ("a load stays as it is", "d" + 100 * "b" + "dddddd", 0, 0, None),
        ("unless many deltas lie above it", 100 * "b" + 16 * "d", 0, 0, ("images", 0, 116)),
        ("a small load waits for fewer", "bbbdddd", 0, 0, ("images", 0, 7)),
        ("deltas below a load get their image", "dddd" + 9 * "b", 0, 0, ("images", 0, 4)),
        ("a load is rewritten as far as the window has passed it", 20 * "b", 7, 0, ("images", 0, 7)),
        ("and if it has too many deltas", 257 * "b", 0, 0, ("images", 0, 64)),
        ("large images are not stored twice within the window", "IIII", 0, 0, None),
        ("but merged after it", "IIIIi", 4, 0, ("merge", 0, 4)),
        ("or if there are too many", 32 * "I", 0, 0, ("merge", 0, 32)),
        ("even while deltas wait", 32 * "I" + "dddd", 0, 0, ("merge", 0, 32)),
        ("small ones above them are merged", "IIIiiii", 0, 0, ("merge", 1, 7)),
        ("shared images are not merged", "iiiii", 9, 2, None),
        ("those above them are", "iiiiii", 9, 2, ("merge", 2, 6)),
    ],
    ids=lambda value: value if isinstance(value, str) and " " in value else "",
)
def test_the_next_step(
    why: str, text: str, since: int, shared_end: int, step: tuple[str, int, int] | None
) -> None:
    layers = _layers(text)
    bulk = frozenset(info.name for info in layers if info.name.startswith("b"))
    exempt = Exemptions(shared_ends=frozenset([Lsn(shared_end)]), bulk=bulk)
    found = plan(layers, _end, NEWEST, RetainedHistory(Lsn(since)), exempt)
    assert (found and (found.kind, found.lsn_from, found.lsn_to)) == step


def test_steps_are_small_on_a_disk_that_lacks_room() -> None:
    found = plan(_layers(9 * "D"), _end, NEWEST, RetainedHistory(Lsn(0)), Exemptions(lacks_room=True))
    assert found and len(found.inputs) == 2


@pytest.mark.parametrize(
    ("why", "text", "lsn_from", "lsn_to", "replaced"),
    [
        ("the oldest deltas", "iddd", 1, 3, 2),
        ("several images", "iiid", 1, 3, 2),
        ("not above a delta without an image", "iddd", 2, 4, 0),
        ("not beyond the layers", "idd", 1, 4, 0),
        ("not the same image again", "iid", 1, 2, 0),
    ],
    ids=lambda value: value if isinstance(value, str) and " " in value else "",
)
def test_what_the_image_of_another_segment_replaces(
    why: str, text: str, lsn_from: int, lsn_to: int, replaced: int
) -> None:
    image = replace(_layers("i")[0], lsn_from=Lsn(lsn_from), lsn_to=Lsn(lsn_to))
    assert len(replaced_by(image, _layers(text), _end)) == replaced


@pytest.mark.parametrize(
    ("why", "since", "shared_end", "span", "step"),
    [
        ("expired images that overlap are merged", 3, 0, 200_000, (0, 3)),
        ("not if they may have different pages", 3, 0, 290_000, None),
        ("only those that the window has passed", 2, 0, 100_000, (0, 2)),
        ("and never across the end of a fork", 3, 2, 100_000, (0, 2)),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_overwritten_pages_are_freed(
    why: str, since: int, shared_end: int, span: int, step: tuple[int, int] | None
) -> None:
    exempt = Exemptions(shared_ends=frozenset([Lsn(shared_end)]))
    found = plan(_layers("III"), _end, NEWEST, RetainedHistory(Lsn(since)), exempt, lambda _: span)
    assert (found and (found.lsn_from, found.lsn_to)) == step
