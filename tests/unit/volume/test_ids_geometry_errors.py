"""The small modules: ids, the location of a page, and how errors are transmitted."""

import inspect

import pytest

from volume import errors
from volume.ids import GroupId, PageNumber, SegmentId, group_of


def test_a_segment_is_named_by_group_and_letter() -> None:
    assert [str(SegmentId(GroupId(3), slot)) for slot in range(6)] == [f"pg3/{letter}" for letter in "abcdef"]


@pytest.mark.parametrize(
    ("why", "page", "group"),
    [
        ("the first page", 1, 0),
        ("the last of the first group", 256, 0),
        ("the first of the second", 257, 1),
        ("far out", 2561, 10),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_group_of_a_page(why: str, page: int, group: int) -> None:
    assert group_of(PageNumber(page), 256) == group


ERRORS = [kind for _, kind in inspect.getmembers(errors, inspect.isclass)]


@pytest.mark.parametrize("kind", ERRORS, ids=lambda kind: kind.__name__)
def test_an_error_is_found_by_its_name_and_takes_one_message(kind: type[errors.VolumeError]) -> None:
    assert errors.error_by_name(kind.__name__) is kind
    assert str(kind("read page 3: gone")) == "read page 3: gone"


@pytest.mark.parametrize("name", ["", "OSError", "error_by_name", "__name__", "NoSuchError"])
def test_an_unknown_error_name_is_not_found(name: str) -> None:
    assert errors.error_by_name(name) is None
