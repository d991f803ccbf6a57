"""The C library passes its tests under sanitizers, and when a newer Python has built it."""

import os
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import pytest

from tests.harness.native_build import build_core, loading
from tests.harness.tools import from_conda_forge, lacks

_ROOT: Final = Path(__file__).parents[3]
_TESTS: Final = (
    "tests/unit/native/test_append.py",
    "tests/unit/native/test_commit.py",
    "tests/unit/native/test_tables.py",
    "tests/unit/test_native_reads.py",
    "tests/unit/test_native_writes.py",
    "tests/unit/volume_client/local/test_native_index.py",
    "tests/unit/volume_client/test_fingerprints.py",
    "tests/unit/storage_node/test_read_twin.py",
)

_THREAD_TESTS: Final = (
    "tests/unit/endpoints/test_relay_threads.py",
    "tests/unit/storage_node/rpc/test_read_thread.py",
    "tests/unit/native/test_tables.py",
    "tests/unit/native/test_remote_reads.py",
    "tests/unit/test_native_writes.py::test_workers_pack_the_same_frames",
)
"""The tests in which several threads run C. They also run under ThreadSanitizer."""

# Since Python 3.12 these objects are immortal, and code from its headers may not count references to them.
_COUNTING_REFERENCES: Final = """
import gc, sys, pytest

def counts():
    from storage_node.layers import layer_file

    layer_file._searched_block.cache_clear()  # it holds the layers of earlier tests, which any test may release
    gc.collect()
    return [sys.getrefcount(each) for each in (None, True, False, 0, 1, (), b"")]

class Counting:
    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self):
        before = counts()
        yield
        lost = [old - new for old, new in zip(before, counts())]
        assert max(lost) < 50, f"references were lost: {lost}"

plugins = [Counting()]
"""


def _run_tests(library: Path, plugins: str, settings: dict[str, str], tests: Iterable[str]) -> None:
    program = f"{loading(library)}{plugins}\nimport pytest; sys.exit(pytest.main(sys.argv[1:], plugins))"
    command = [sys.executable, "-c", program, "-x", "--capture=no", *tests]
    ran = subprocess.run(command, cwd=_ROOT, env=os.environ | settings, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout.rpartition("= FAILURES =")[2][:3000] + ran.stderr[:5000]


@pytest.mark.nightly  # .ci/test-wheel runs it, too
@pytest.mark.skipif(lacks("gcc"), reason="needs gcc")
def test_a_build_from_the_newest_python_loses_no_reference(tmp_path: Path) -> None:
    if sys.version_info >= (3, 12):
        pytest.skip("needs to run on Python 3.11")
    where = [from_conda_forge("python"), "-c", "import sysconfig; print(sysconfig.get_path('include'))"]
    library = build_core(tmp_path, "-I" + subprocess.check_output(where, text=True).strip(), "-O1")
    _run_tests(library, _COUNTING_REFERENCES, {}, _TESTS)


@pytest.mark.timeout(900)
@pytest.mark.skipif(lacks("gcc"), reason="needs gcc")
def test_sanitizers_find_nothing(tmp_path: Path) -> None:
    flags = ["-O1", "-g", "-fsanitize=address,undefined", "-fno-sanitize-recover=all"]
    library = build_core(tmp_path, *flags)
    libasan = subprocess.check_output(["gcc", "-print-file-name=libasan.so"], text=True).strip()
    # Python does not free everything at its exit. The tests look for leaks themselves.
    settings = {"LD_PRELOAD": libasan, "PYTHONMALLOC": "malloc", "ASAN_OPTIONS": "detect_leaks=0"}
    _run_tests(library, "plugins = []", settings, dict.fromkeys(_TESTS + _THREAD_TESTS))


@pytest.mark.timeout(900)
@pytest.mark.skipif(lacks("gcc"), reason="needs gcc")
def test_threads_have_no_data_race(tmp_path: Path) -> None:
    libtsan = subprocess.check_output(["gcc", "-print-file-name=libtsan.so"], text=True).strip()
    settings = {"LD_PRELOAD": libtsan, "TSAN_OPTIONS": "halt_on_error=1 report_thread_leaks=0"}
    if subprocess.run([sys.executable, "-c", ""], env=os.environ | settings, capture_output=True).returncode:
        pytest.skip("this ThreadSanitizer does not support the kernel's address space layout")
    library = build_core(tmp_path, "-O1", "-g", "-fsanitize=thread")
    _run_tests(library, "plugins = []", settings, _THREAD_TESTS)
