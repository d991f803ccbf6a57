"""Injects a bug into the C library: builds it with one changed file, and replaces the functions of `native.core`."""

import re
import subprocess
import sys
from functools import cache
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from tempfile import TemporaryDirectory

import native
from tests.harness.native_build import FLAGS, NATIVE, SOURCES, build_core


@cache
def _objects() -> TemporaryDirectory[str]:
    folder = TemporaryDirectory()
    subprocess.run(["gcc", "-c", *FLAGS, *SOURCES], cwd=folder.name, check=True)
    return folder


def replace_in_c(file: str, old: str, new: str) -> None:
    """The file also loses its assertions, so that a checker of the simulation must find the bug."""
    source = (NATIVE / file).read_text()
    assert source.count(old) == 1, f"native/{file} must contain `{old}` once"
    others = [each for each in Path(_objects().name).iterdir() if each.stem != Path(file).stem]
    with TemporaryDirectory() as folder:
        changed = Path(folder, "changed.c")
        changed.write_text(re.sub(r"\bASSERT\(", "(void)(", source.replace(old, new)))
        library = build_core(Path(folder), inputs=[changed, *others])
        built = module_from_spec(spec_from_file_location(native.core.__name__, library))
    sys.modules[native.core.__name__] = native.core  # loading has replaced it
    vars(native.core).update({name: each for name, each in vars(built).items() if callable(each)})
    assert not native._bind_libraries()
