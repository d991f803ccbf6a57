"""Builds Sixfold's wheel without the network, and outside the repository."""

import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[2]


def build_wheel(folder: Path) -> Path:
    """The wheel is made from the source distribution, as in a release."""
    source = folder / "source"
    for package in (file.parent for file in ROOT.glob("*/__init__.py")):
        shutil.copytree(package, source / package.name, ignore=shutil.ignore_patterns("__pycache__", "*.so"))
    for name in ("pyproject.toml", "setup.py", "README.md"):
        shutil.copy(ROOT / name, source)
    subprocess.run(["tar", "xf", _build("sdist", source)], cwd=folder, check=True)
    return _build("wheel", next(folder.glob("sixfold-*")))


def _build(kind: str, source: Path) -> Path:
    program = f"from setuptools import build_meta; build_meta.build_{kind}('dist')"
    subprocess.run([sys.executable, "-Ic", program], cwd=source, stdout=subprocess.DEVNULL, check=True)
    return next((source / "dist").iterdir())
