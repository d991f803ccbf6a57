"""Builds variants of native._core outside the repository: with sanitizers, other headers, or an injected bug."""

import subprocess
import sysconfig
from collections.abc import Iterable
from pathlib import Path
from typing import Final

NATIVE: Final = Path(__file__).parents[2] / "native"
SOURCES: Final = sorted(set(NATIVE.rglob("*.c")) - set(NATIVE.glob("preload/*")))
FLAGS: Final = (
    f"-I{NATIVE}",
    f"-I{sysconfig.get_path('include')}",
    "-D_GNU_SOURCE",
    "-fPIC",
    "-fvisibility=hidden",
)


def build_core(folder: Path, *flags: str, inputs: Iterable[Path] = SOURCES, compiler: str = "gcc") -> Path:
    library = folder / "_core.abi3.so"
    subprocess.run([compiler, "-shared", *flags, *FLAGS, *inputs, "-o", library], check=True)
    return library


def loading(library: Path) -> str:
    """Return the first lines of a program that uses this build."""
    return f"""
import importlib.util, sys
spec = importlib.util.spec_from_file_location("native._core", {str(library)!r})
sys.modules[spec.name] = importlib.util.module_from_spec(spec)
import native
assert native.core.__file__ == spec.origin and not native.missing()
"""
