"""The next start knows which pages the last start needed."""

from pathlib import Path

from db_instance.volume_io.start_pages import StartPages
from volume.ids import PageNumber


def _pages(*numbers: int) -> list[PageNumber]:
    return [PageNumber(number) for number in numbers]


def test_start_pages_are_remembered_as_far_as_the_volume_has_them(tmp_path: Path) -> None:
    pages = StartPages(tmp_path)
    assert pages.recall(100) == []
    pages.remember(_pages(7, 200, 3))
    assert StartPages(tmp_path).recall(100) == _pages(7, 3)


def test_a_file_that_was_cut_off_does_no_harm(tmp_path: Path) -> None:
    pages = StartPages(tmp_path)
    pages.remember(_pages(5, 6))
    (file,) = tmp_path.iterdir()
    file.write_bytes(file.read_bytes()[:-1])
    assert pages.recall(100) == _pages(5)


def test_a_writer_remembers_only_its_first_plain_start(tmp_path: Path) -> None:
    pages = StartPages(tmp_path)
    for in_memory in (range(1, 5000), [7, 8], [9]):
        pages.remember_first([PageNumber(each) for each in in_memory])
    assert pages.recall(10_000) == [7, 8]
