import errno

import pytest

from storage_node.segment.condition import SegmentHealth, health_after, is_disk_error
from volume.errors import CorruptPage


@pytest.mark.parametrize(
    ("why", "before", "after", "possible"),
    [
        ("it fails",                          SegmentHealth.HEALTHY,    SegmentHealth.FAILED,   True),
        ("a peer's layers mend damage",       SegmentHealth.CORRUPT,  SegmentHealth.HEALTHY,    True),
        ("they mend no disk",                 SegmentHealth.FAILED,   SegmentHealth.HEALTHY,    False),
        ("its disk fails as well",            SegmentHealth.CORRUPT,  SegmentHealth.FULL,     True),
        ("what was worse is not forgotten",   SegmentHealth.FULL,     SegmentHealth.CORRUPT,  False),
        ("the first failure counts",          SegmentHealth.FULL,     SegmentHealth.FAILED,   False),
        ("it is given up",                    SegmentHealth.FAILED,   SegmentHealth.DROPPED, True),
        ("nothing comes after that",          SegmentHealth.DROPPED, SegmentHealth.HEALTHY,    False),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)  # fmt: skip
def test_allowed_state_transitions(
    why: str, before: SegmentHealth, after: SegmentHealth, possible: bool
) -> None:
    assert before.may_become(after) is possible


def _raised_because_of(error: OSError) -> CorruptPage:
    try:
        try:
            raise error
        except OSError:
            raise CorruptPage("read layer x") from None
    except CorruptPage as found:
        return found


@pytest.mark.parametrize(
    ("error", "health", "of_the_disk"),
    [
        (OSError(errno.EIO, "disk"), SegmentHealth.FAILED, True),
        (OSError(errno.ENOSPC, "disk"), SegmentHealth.FULL, True),
        (OSError(errno.EACCES, "denied"), SegmentHealth.FAILED, False),
        (CorruptPage("a bit flipped"), SegmentHealth.CORRUPT, False),
        (_raised_because_of(OSError(errno.EIO, "disk")), SegmentHealth.CORRUPT, True),
    ],
    ids=str,
)
def test_errors_are_classified(error: Exception, health: SegmentHealth, of_the_disk: bool) -> None:
    assert (health_after(error), is_disk_error(error)) == (health, of_the_disk)
