"""Fetching PostgreSQL, with a stub for the download library."""

import subprocess
import sys
from pathlib import Path

from runtime import programs

_RATTLER = """
import sys
class Platform(str):
    current = str
class VirtualPackage:
    detect = list
async def solve(*_, **__):
    return []
async def install(_, folder, alternative_target_prefix, **__):
    (folder / "bin").mkdir(parents=True)
    (folder / "bin/postgres").write_text(str(alternative_target_prefix))
    print("half done", flush=True)
    if sys.stdin.read() != "finish":
        raise RuntimeError("no network")
"""


def _fetch(folder: Path) -> subprocess.Popen[str]:
    (folder.parent / "rattler.py").write_text(_RATTLER)
    return subprocess.Popen(
        [sys.executable, "-P", programs.__file__, folder],
        env={"PYTHONPATH": str(folder.parent)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def _says(process: subprocess.Popen[str], words: str) -> bool:
    return any(words in line for line in process.stdout)


def test_after_a_killed_download_one_of_two_starts_downloads_again(tmp_path: Path) -> None:
    folder = tmp_path / "programs"
    with _fetch(folder) as killed:
        assert _says(killed, "half done")
        killed.kill()
    assert not folder.exists()
    first = _fetch(folder)
    assert _says(first, "half done")
    second = _fetch(folder)
    assert _says(second, "waiting for another")
    first.communicate("finish")
    assert second.communicate()[0] == ""
    assert (first.returncode, second.returncode) == (0, 0)
    assert (folder / "bin/postgres").read_text() == str(folder)


def test_a_failed_download_says_why(tmp_path: Path) -> None:
    process = _fetch(tmp_path / "programs")
    assert process.communicate()[0].endswith("cannot download PostgreSQL: no network\n")
    assert process.returncode == 1
    assert not (tmp_path / "programs").exists()


def test_a_directory_with_other_files_is_left_alone(tmp_path: Path) -> None:
    (tmp_path / "programs/mine").mkdir(parents=True)
    assert "move it away" in _fetch(tmp_path / "programs").communicate("finish")[0]
    assert (tmp_path / "programs/mine").exists()
