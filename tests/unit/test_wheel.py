"""The wheel claims one top-level name, and works beside packages that have the names of our directories."""

import subprocess
import sys
import sysconfig
from pathlib import Path
from zipfile import ZipFile

import pytest

from db_instance.engines.postgres.aws_s3.transfers import EXTENSION_FILES, SCRIPT
from sixfold import __version__
from tests.harness.tools import lacks
from tests.harness.wheel import ROOT, build_wheel

pytestmark = pytest.mark.nightly  # .ci/test-wheel runs them, too

_USER_PROGRAM = """
import importlib, pkgutil, sys
from google.protobuf import descriptor_pb2, descriptor_pool
descriptor_pool.Default().Add(descriptor_pb2.FileDescriptorProto(name="proto/storage.proto"))

import sixfold
for module in pkgutil.walk_packages(sixfold.__path__, "sixfold."):
    if not module.name.endswith("._preload"):  # a library for the engines
        importlib.import_module(module.name)

from sixfold._parts.control_plane.auth.actions import describe_request
from sixfold._parts.proto.control_pb2 import FailoverRequest
request = FailoverRequest(to="db2").SerializeToString()
assert describe_request("/sixfold.control.Control/Failover", request) == "Control/Failover to=db2"

from sixfold._parts.launcher.command_lines import command_line
from sixfold._parts.runtime.data_directory import DataDirectory
from sixfold._parts.runtime.installation import IMPORT_ROOT
spec = sixfold.local.layout.cluster_spec(5440, 65536)
for process in spec.processes:
    assert command_line(DataDirectory(IMPORT_ROOT), spec, process)[3] in sys.modules
assert IMPORT_ROOT.samefile(".")
sixfold.cli.main()
"""


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_wheel(tmp_path_factory.mktemp("wheel"))


_HAS_FAST_PATH = "from sixfold._parts.db_instance.fast_path.native_commit import *; print(HAS_FAST_PATH)"


def test_the_only_top_level_name_is_sixfold(wheel: Path) -> None:
    metadata = f"sixfold-{__version__}.dist-info"
    with ZipFile(wheel) as files:
        assert {name.partition("/")[0] for name in files.namelist()} == {"sixfold", metadata}
        assert files.read(f"{metadata}/top_level.txt") == b"sixfold\n"
        assert not [name for name in files.namelist() if "/bench/" in name]


def test_the_wheel_has_the_files_of_aws_s3(wheel: Path) -> None:
    with ZipFile(wheel) as files:
        for each in (SCRIPT, *EXTENSION_FILES.iterdir()):
            assert files.read(f"sixfold/_parts/{each.relative_to(ROOT)}") == each.read_bytes()


def test_every_module_loads_beside_other_packages_with_our_names(wheel: Path, tmp_path: Path) -> None:
    with ZipFile(wheel) as files:
        files.extractall(tmp_path)
    for name in {file.parent.name for file in ROOT.glob("*/__init__.py")} - {"sixfold"}:
        (tmp_path / f"{name}.py").write_text("raise RuntimeError('a package of the user was imported')")
    command = [sys.executable, "-Ec", _USER_PROGRAM, "--version"]
    assert subprocess.check_output(command, cwd=tmp_path, text=True) == f"sixfold {__version__}\n"


def test_the_c_functions_are_built_and_used(wheel: Path, tmp_path: Path) -> None:
    compiler = sysconfig.get_config_var("CC").split()[0]
    if lacks(compiler, Path(sysconfig.get_path("include"), "Python.h")):
        pytest.skip("this machine cannot compile them")
    with ZipFile(wheel) as files:
        files.extractall(tmp_path)
    program = f"{_HAS_FAST_PATH}; from sixfold._parts.native import *; assert not missing(), missing()"
    assert subprocess.check_output([sys.executable, "-Ec", program], cwd=tmp_path) == b"True\n"


def test_a_user_can_opt_out_of_the_c(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CC", "no-such-compiler")
    monkeypatch.setenv("SIXFOLD_BUILD_WITHOUT", "core,admission")
    with ZipFile(build_wheel(tmp_path)) as files:
        files.extractall(tmp_path)
    assert subprocess.check_output([sys.executable, "-Ec", _HAS_FAST_PATH], cwd=tmp_path) == b"False\n"
