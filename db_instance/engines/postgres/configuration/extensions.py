"""Adapts the installed extensions to a cluster: who may create them, and which libraries can be preloaded."""

import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from db_instance.engines.engine import EngineError
from db_instance.engines.postgres.binaries import Binaries
from db_instance.engines.postgres.configuration import admin, aurora

_PRELOADING: Final = ("shared_preload_libraries", "session_preload_libraries")
_LIBRARY: Final = re.compile(r'"?(?:\$libdir/)?([\w-]+)(?:\.so)?"?')


def files_for_admin(binaries: Binaries, *, aurora_defaults: bool) -> Iterator[tuple[Path, bytes]]:
    """Yield installed files, each with the content that lets the admin create and use the extension."""
    for control in binaries.control_files(
        (*admin.EXTENSIONS, *(aurora.EXTENSIONS if aurora_defaults else ()))
    ):
        text = control.read_bytes()
        yield control, text + b"\ntrusted = true\n"
        version = re.search(rb"^default_version *= *'([\w.-]+)'", text, re.MULTILINE)
        if aurora_defaults and version and control.stem in aurora.GRANTS_OF_EXTENSIONS:
            name, last = control.stem, version[1].decode()
            for pattern in (f"{name}--{last}.sql", f"{name}--*--{last}.sql"):
                for script in control.parent.glob(pattern):
                    yield script, script.read_bytes() + aurora.grant_in_script(name).encode()


def without_missing_libraries(
    binaries: Binaries, settings: Mapping[str, str]
) -> tuple[dict[str, str], list[str]]:
    """Remove the libraries that are not installed, with which no server or session would start.

    Returns the settings, and a sentence about each removed library.
    """
    result, notes = dict(settings), []
    for name in _PRELOADING:
        libraries = [each.strip() for each in settings.get(name, "").split(",")]
        if missing := [each for each in libraries if _is_missing(binaries, each)]:
            result[name] = ",".join(each for each in libraries if each not in missing)
            notes += [f"{each} in {name} has no effect: the library is not installed" for each in missing]
    return result, notes


def _is_missing(binaries: Binaries, library: str) -> bool:
    """PostgreSQL itself decides about a path, and about an installation whose libraries are in an unknown place."""
    found = _LIBRARY.fullmatch(library)
    return found is not None and not _has(binaries, found[1]) and _has(binaries, "plpgsql")


def _has(binaries: Binaries, library: str) -> bool:
    try:
        binaries.library(library)
    except EngineError:
        return False
    return True
