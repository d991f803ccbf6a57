"""The code of earlier releases, from the git history."""

import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

_GIT: Final = ("git", "-C", str(Path(__file__).parents[2]))


def is_in_history(commit: str) -> bool:
    """Return False in a shallow clone, and in a source tree that is not a clone."""
    words = [*_GIT, "cat-file", "-e", commit]
    return bool(shutil.which("git")) and subprocess.run(words, capture_output=True).returncode == 0


def source_of(commit: str, folder: Path) -> Path:
    """Return a source tree of this commit, below the folder."""
    code, packed = folder / "release", folder / "release.tar"
    code.mkdir()
    subprocess.run([*_GIT, "archive", "--output", packed, commit], check=True)
    subprocess.run(["tar", "-xf", packed, "-C", code], check=True)
    return code


def build_c_modules(code: Path) -> None:
    """Build a source tree's own C modules. Without them, an editable installation would supply today's."""
    words = [sys.executable, "setup.py", "build_ext", "--inplace"]
    subprocess.run(words, cwd=code, stdout=subprocess.DEVNULL, check=True)
