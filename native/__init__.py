"""Sixfold's C, and its only loader.

    python/     the extension module `_core`, and the conversion of its arguments
    io.h        the system calls of the loops, which the simulation replaces
    disk_probe.c times a read of the disk
    loop_steps.c times the steps of the event loop
    format/     frames, records, replies and checksums, without Python and without I/O
    sockets/    the connections that an event loop lends to a run, or gives to a thread
    instance/   commits, tables, reads, the local cache, and skipping of PostgreSQL's WAL
    storage/    appends, bulk log, layer search and read threads
    gateway/    skipping of result rows
    preload/    the separate library `_preload`, which the engines load

Use a function of `core` only if `has` confirms what it needs. Otherwise Python code does the same work.
"""

import ctypes
import os
from enum import StrEnum
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Final

__all__ = ["Capability", "admission_library", "core", "has", "libuv", "missing"]


class Capability(StrEnum):
    """A part of the native code that an installation may lack. `status` shows these names."""

    CORE = "core"
    ADMISSION = "admission"
    LZ4 = "lz4"
    ZSTD = "zstd"
    XXHASH = "xxhash"
    LIBCRYPTO = "libcrypto"
    LIBSSL = "libssl"
    LIBUV = "libuv"


_NOT_BUILT: Final = "it was not built"
_MODULES: Final = {
    Capability.LZ4: "lz4.block._block",
    Capability.ZSTD: "zstandard._cffi",
    Capability.XXHASH: "xxhash._xxhash",
    Capability.LIBCRYPTO: "_hashlib",
    Capability.LIBSSL: "_ssl",
}
"""The extension modules in which `core` finds these libraries."""

_UV_FUNCTIONS: Final = "backend_fd backend_timeout update_time now handle_size prepare_init prepare_start check_init check_start close"


def _bind_libraries() -> dict[Capability, str]:
    failures = {}
    for name, module in _MODULES.items():
        try:
            core.bind_library(name, os.fsencode(getattr(import_module(module), "__file__", "")))
        except ImportError as error:
            failures[name] = str(error)
    return failures


try:
    import_module(f"{__name__}._core")  # the statement below would report a missing file as a circular import
    from native import _core as core
except ImportError as error:
    core = None  # type: ignore[assignment]
    _failures = {Capability.CORE: _NOT_BUILT if isinstance(error, ModuleNotFoundError) else str(error)}
else:
    _failures = _bind_libraries()


def has(*libraries: Capability) -> bool:
    """Return whether `core` is loaded, and has bound these libraries."""
    assert _MODULES.keys() >= set(libraries)
    return _failures.keys().isdisjoint((Capability.CORE, *libraries))


def admission_library() -> str:
    """Return the path of the library that the engines preload; empty if it was not built."""
    path = Path(__file__).with_name("_preload.abi3.so")
    return str(path) if path.exists() else ""


@cache
def libuv() -> ctypes.PyDLL | None:
    """Return the libuv inside uvloop, or None if it hides a function that we need."""
    loop = import_module("uvloop.loop")
    library = ctypes.PyDLL(loop.__file__)
    found = [hasattr(library, f"uv_{name}") for name in _UV_FUNCTIONS.split()]
    return library if all(found) and hasattr(loop, "libuv_get_loop_t_ptr") else None


@cache
def missing() -> dict[str, str]:
    """Return the name of each missing capability, with the reason."""
    found = dict(_failures)
    if not admission_library():
        found[Capability.ADMISSION] = _NOT_BUILT
    if libuv() is None:
        found[Capability.LIBUV] = "this build of uvloop does not export its C functions"
    return {name.value: reason for name, reason in found.items()}
