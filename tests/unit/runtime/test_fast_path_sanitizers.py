"""The C modules pass the comparison with their twins under AddressSanitizer and UndefinedBehaviorSanitizer."""

import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Final

import pytest

_ROOT: Final = Path(__file__).parents[3]
_MODULES: Final = (
    "storage_node/_fast_append",
    "db_instance/_fast_commit",
    "storage_node/_page_search",
    "storage_node/_image_blocks",
    "storage_node/_bulk_log",
    "volume_client/_pages",
    "volume_client/_framing",
)
_TESTS: Final = (
    "tests/unit/storage_node/test_append_twin.py",
    "tests/unit/db_instance/test_commit_twin.py",
    "tests/unit/db_instance/test_table_twin.py",
    "tests/unit/test_native_reads.py",
    "tests/unit/test_native_writes.py",
)

_PYTEST_WITH_MODULES_OF: Final = f"""
import importlib, sys, pytest, db_instance, storage_node, volume_client
for package in (db_instance, storage_node, volume_client):
    package.__path__.insert(0, sys.argv[1])
for name in {_MODULES}:
    assert importlib.import_module(name.replace("/", ".")).__file__.startswith(sys.argv[1])
sys.exit(pytest.main(sys.argv[2:]))
"""


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.skipif(not shutil.which("gcc"), reason="needs gcc")
def test_sanitizers_find_nothing(tmp_path: Path) -> None:
    flags = ["-O1", "-g", "-shared", "-fPIC", "-fsanitize=address,undefined", "-fno-sanitize-recover=all"]
    for module in _MODULES:
        output = tmp_path / f"{Path(module).name}.abi3.so"
        includes = ["-Iruntime", f"-I{sysconfig.get_path('include')}"]
        subprocess.run(["gcc", *flags, *includes, f"{module}.c", "-o", output], cwd=_ROOT, check=True)
    libasan = subprocess.check_output(["gcc", "-print-file-name=libasan.so"], text=True).strip()
    # Python does not free everything at its exit. The tests look for leaks themselves.
    settings = {"LD_PRELOAD": libasan, "PYTHONMALLOC": "malloc", "ASAN_OPTIONS": "detect_leaks=0"}
    command = [sys.executable, "-c", _PYTEST_WITH_MODULES_OF, tmp_path, "-x", "--capture=no", *_TESTS]
    ran = subprocess.run(command, cwd=_ROOT, env=os.environ | settings, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout[-3000:] + ran.stderr[:5000]
