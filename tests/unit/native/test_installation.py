"""An installation never loses its C silently, and the lock file fits the package."""

import ctypes
import json
import os
import re
import shutil
import subprocess
import sys
import tomllib

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from native import core, missing
from tests.harness.wheel import ROOT


@pytest.fixture
def setup(tmp_path):
    """Run Python beside a copy of setup.py, whose only C file has this text."""

    def run(code, *arguments, **environment):
        shutil.copy(ROOT / "setup.py", tmp_path)
        (tmp_path / "native/preload").mkdir(parents=True)
        (tmp_path / "native/preload/admission.c").write_text(code)
        environment = {"PATH": os.environ["PATH"], "SIXFOLD_BUILD_WITHOUT": "core"} | environment
        command = [sys.executable, *(arguments or ("setup.py", "build_ext", "--inplace"))]
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)

    return run


def test_a_warning_does_not_remove_a_library(setup, tmp_path):
    done = setup("static int unused;")
    assert done.returncode == 0 and (tmp_path / "native/_preload.abi3.so").exists(), done.stderr


def test_the_name_of_a_library_does_not_depend_on_the_python(setup, tmp_path):
    newer = "import importlib.machinery as it; it.EXTENSION_SUFFIXES.insert(0, '.abi3-x86_64-linux-gnu.so')"
    done = setup("", "-c", f"{newer}; import setup", "build_ext", "--inplace")
    assert (tmp_path / "native/_preload.abi3.so").exists(), done.stderr


def test_an_error_fails_the_build_with_the_message_of_the_compiler(setup):
    done = setup("#error a planted error")
    assert done.returncode and "a planted error" in done.stderr
    assert "`admission` to SIXFOLD_BUILD_WITHOUT" in done.stderr


def test_an_opt_out_must_name_a_library(setup):
    assert "takes `core`, `admission` or both" in setup("", SIXFOLD_BUILD_WITHOUT="1").stderr


@pytest.mark.parametrize("has_compiler", [False, True])
def test_only_a_machine_without_a_compiler_downloads_one(setup, tmp_path, has_compiler):
    program = "from setuptools import build_meta; print(build_meta.get_requires_for_build_wheel())"
    done = setup("", "-c", program, **{} if has_compiler else {"PATH": str(tmp_path)})
    assert done.returncode == 0 and ("ziglang" in done.stdout) != has_compiler, done.stderr


def test_an_offline_build_without_a_compiler_says_what_to_install(setup, tmp_path):
    program = "from setuptools import build_meta; print(*build_meta.get_requires_for_build_wheel())"
    needed = setup("", "-c", program, PATH=str(tmp_path)).stdout.split()[-1]
    pip = [
        sys.executable,
        "-m",
        "pip",
        "--isolated",
        "install",
        "--dry-run",
        "--ignore-installed",
        "--no-index",
    ]
    assert "install.gcc" in subprocess.run([*pip, needed], capture_output=True, text=True).stderr


def test_musl_is_refused_before_the_compiler_fails(setup):
    program = "import sysconfig; sysconfig.get_config_vars()['HOST_GNU_TYPE'] = 'x86_64-pc-linux-musl'; import setup"
    assert "needs glibc" in setup("", "-c", program, SIXFOLD_BUILD_WITHOUT="").stderr


def test_this_installation_lacks_nothing():
    """Many other tests would be skipped."""
    assert missing() == {}


@pytest.mark.parametrize(
    ("module", "name"), [("native._core", "core"), ("lz4.block._block", "lz4"), ("xxhash._xxhash", "xxhash")]
)
def test_the_loader_names_what_is_missing(module, name):
    program = f"import json, sys; sys.modules['{module}'] = None; import native; print(json.dumps(native.missing()))"
    assert list(json.loads(subprocess.check_output([sys.executable, "-c", program], cwd=ROOT))) == [name]


@pytest.mark.parametrize(
    ("function", "reason"), [("XXH3_64bits", "known-answer"), ("other", "does not export")]
)
def test_a_wrong_library_is_not_bound(tmp_path, function, reason):
    library, before = tmp_path / "wrong.so", core.hash_pages(b"page")
    subprocess.run(
        ["cc", "-shared", "-xc", "-", "-o", library],
        input=f"long {function}() {{ return 7; }}",
        text=True,
        check=True,
    )
    ctypes.CDLL(library)
    with pytest.raises(ImportError, match=reason):
        core.bind_library("xxhash", bytes(library))
    assert core.hash_pages(b"page") == before


def test_the_lock_file_has_only_versions_and_they_fit_the_ranges():
    lines = [
        line for line in (ROOT / "requirements.lock").read_text().splitlines() if not line.startswith("#")
    ]
    pins = [re.fullmatch(r"([\w-]+)==(\S+)(?: ; [^/]*)?", line).groups() for line in lines]
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    for group in project["dependencies"], *project["optional-dependencies"].values():
        for wanted in map(Requirement, group):
            versions = [version for name, version in pins if name == canonicalize_name(wanted.name)]
            assert versions and all(each in wanted.specifier for each in versions), (
                f"{wanted}: run `make lock`"
            )
