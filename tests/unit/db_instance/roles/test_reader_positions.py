"""For which readers a writer keeps its log."""

from db_instance.roles.reader_positions import SILENCE_S_MAX, UNKNOWN, ReaderPositions


def test_the_log_is_kept_until_a_reader_is_stopped_removed_or_silent():
    readers = ReaderPositions()
    readers.assign(["stopped", "removed", "silent", "dead"])
    assert readers.needed(1000) == [UNKNOWN] * 4
    for name, position in {"stopped": 0, "removed": 5, "silent": 7, "": 1}.items():
        readers.note(name, position, 1001)
    assert readers.needed(1001) == [5, 7, UNKNOWN]
    readers.assign(["stopped", "silent", "dead"])
    assert readers.needed(1000 + SILENCE_S_MAX) == [7]
    assert readers.needed(1001 + SILENCE_S_MAX) == []
