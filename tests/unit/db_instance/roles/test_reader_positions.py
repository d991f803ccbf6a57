"""For which readers a writer keeps its log."""

from db_instance.roles.reader_positions import SILENCE_S_MAX, UNASSIGNED_S_MAX, UNKNOWN, ReaderPositions


def test_the_log_is_kept_until_a_reader_is_removed_or_silent():
    readers = ReaderPositions()
    readers.assign(["removed", "silent", "dead"])
    assert readers.needed(1000) == [UNKNOWN] * 3
    for name, position in {"removed": 5, "silent": 7, "": 1}.items():
        readers.note(name, position, 1001)
    assert readers.needed(1001) == [5, 7, UNKNOWN]
    readers.assign(["silent", "dead"])
    assert readers.needed(1000 + SILENCE_S_MAX) == [7]
    assert readers.needed(1001 + SILENCE_S_MAX) == []
    assert [readers.note("silent", 8, 1002 + SILENCE_S_MAX) for _ in range(2)] == [True, False]


def test_a_reader_may_report_before_the_writer_knows_of_it():
    readers = ReaderPositions()
    assert readers.note("early", 5, 1000) and readers.note("stranger", 6, 1000)
    readers.assign(["early"])
    assert readers.needed(1001) == [5, 6]
    assert readers.needed(1000 + UNASSIGNED_S_MAX) == [5]
