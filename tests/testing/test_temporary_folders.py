"""A temporary cluster whose owner and cleaner have both died is removed by the next one."""

import tempfile

from sixfold.temporary.folders import temporary_folder


def test_only_abandoned_directories_are_removed(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    abandoned, other = tmp_path / "sixfold-temporary-abandoned", tmp_path / "sixfold-other"
    with temporary_folder() as in_use:
        for folder in (in_use.folder, abandoned, other):
            folder.mkdir(exist_ok=True)
            (folder / "data").touch()
        (link := tmp_path / "sixfold-temporary-link").symlink_to(other)
        with temporary_folder() as new:
            assert set(tmp_path.iterdir()) == {in_use.folder, new.folder, other, link}
    assert (other / "data").exists()
