"""The programs that tests need besides Sixfold and its engines.

`python -m tests.harness.tools SPEC...` downloads packages from conda-forge, and prints the path of the first.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

from runtime import programs

IS_CI: Final = bool(os.environ.get("CI"))


def lacks(*tools: str | Path) -> bool:
    """Return whether to skip a test that needs these programs or files. In CI it runs without them, and fails."""
    found = (each.exists() if isinstance(each, Path) else shutil.which(each) for each in tools)
    return not IS_CI and not all(found)


def from_conda_forge(*specs: str) -> Path:
    """Return the newest program that fits the first spec, such as `python 3.11.*`. It is downloaded once."""
    command = [sys.executable, "-m", __name__, *specs]
    return Path(
        subprocess.check_output(command, cwd=Path(__file__).parents[2], text=True, umask=0o022).strip()
    )


if __name__ == "__main__":
    name = sys.argv[1].split()[0]
    package = programs.Package(name, "", name, tuple(sys.argv[1:]))
    package = package._replace(version=programs._newest(package))
    programs._fetch(package, package.shared)
    print(package.shared / "bin" / name, flush=True)
    os._exit(0)  # as in programs.py
