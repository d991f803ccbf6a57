"""Fuzzes the C that parses frames, replies and layers, with libFuzzer under ASan and UBSan. It needs clang.

The corpus and any failing input are kept in build/fuzz. In this build every checksum is 0, so that changed input gets
past it.
"""

import argparse
import os
import platform
import subprocess
import sys
from pathlib import Path
from typing import Final

from tests.harness.native_build import NATIVE, SOURCES, build_core, loading

_TARGETS: Final = ("frames", "replies", "layers")
_FOLDER: Final = NATIVE.parent / "build/fuzz"
_NO_CHECKSUMS: Final = """
#include "format/crc32c.h"
bool prepare_checksums(void) { return true; }
u32 extend_checksum(u32 before, const u8 *data, size_t size) {
    if (size) (void)(*(volatile const u8 *)data + *(volatile const u8 *)(data + size - 1)); /* for ASan */
    return 0;
}
"""


def _runtime(name: str, suffix: str) -> Path:
    files = (f"libclang_rt.{name}{machine}.{suffix}" for machine in (f"-{platform.machine()}", ""))
    found = (
        subprocess.check_output(["clang", f"-print-file-name={each}"], text=True).strip() for each in files
    )
    return Path(
        next(filter(os.path.exists, found), "")
        or sys.exit("install clang's runtime (Debian: libclang-rt-dev)")
    )


def _build() -> Path:
    _FOLDER.mkdir(parents=True, exist_ok=True)
    (stub := _FOLDER / "crc32c.c").write_text(_NO_CHECKSUMS)
    inputs = [stub, *(each for each in SOURCES if each.name != stub.name), _runtime("fuzzer_no_main", "a")]
    flags = "-g -fsanitize=fuzzer-no-link,address,undefined -fno-sanitize-recover=all -u LLVMFuzzerRunDriver -lstdc++"
    flags += " -Wl,-Bsymbolic"  # otherwise the empty coverage hooks of ASan replace those of libFuzzer
    return build_core(_FOLDER, *flags.split(), inputs=inputs, compiler="clang")


def main() -> int:
    parser = argparse.ArgumentParser(prog="make fuzz", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=_TARGETS, default=_TARGETS)
    parser.add_argument("--seconds", type=int, default=600, help="for each target")
    parser.add_argument("--replay", metavar="FILE", help="run only this input")
    arguments = parser.parse_args()
    program = loading(_build()) + "from tests.unit.native.fuzz_targets import fuzz; fuzz(*sys.argv[1:])"
    settings = {
        "LD_PRELOAD": str(_runtime("asan", "so")),
        "PYTHONMALLOC": "malloc",
        "ASAN_OPTIONS": "detect_leaks=0",
    }
    failures = 0
    for name in arguments.only:
        (corpus := _FOLDER / name).mkdir(exist_ok=True)
        options = f"-max_total_time={arguments.seconds}", "-timeout=60", f"-artifact_prefix={corpus}-"
        command = [sys.executable, "-c", program, name, corpus, *options, arguments.replay or corpus]
        failures += subprocess.run(command, env=os.environ | settings).returncode != 0
    return failures


if __name__ == "__main__":
    sys.exit(main())
