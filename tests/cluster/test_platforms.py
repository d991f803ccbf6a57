"""The tour of tests/smoke.py from a wheel, on other Pythons, libraries, file systems and users than the suite's."""

import os
import re
import subprocess
import tempfile
import tomllib
from functools import partial
from pathlib import Path

import pytest

from runtime.programs import POSTGRES
from tests.harness.ports import free_ports
from tests.harness.tools import from_conda_forge, lacks
from tests.harness.wheel import ROOT, build_wheel

pytestmark = [pytest.mark.nightly, pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to mount")]

_ON_IMAGE = "truncate -s 32G image; mkfs.{} -q image; mount -o loop image disk"
_MOUNT = {
    "overlay": "mkdir a b c; mount -t overlay -o lowerdir=a,upperdir=b,workdir=c none disk",
    "tmpfs": "mount -t tmpfs -o size=32G none disk",
    "xfs": _ON_IMAGE.format("xfs"),
    "btrfs": _ON_IMAGE.format("btrfs"),
}
# The shell stays, because process 1 must reap the orphans.
_TOUR = """
mount -t tmpfs none devices; mknod -m 666 devices/fuse c 10 229; mount --bind devices/fuse /dev/fuse
chown "$0:$0" disk; chmod 755 disk
setpriv --reuid "$0" --regid "$0" --clear-groups env HOME="$PWD/disk" TMPDIR="$PWD/disk" venv/bin/python -I smoke.py "$1"
exit
"""
_USER = 64002


def _lowest_versions() -> list[str]:
    ranges = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    return [re.sub(r">=([^,]+).*", r"==\1", each) for each in ranges]


def _tour(file_system: str, engine: str, *, user: int = 0, oldest: bool = False) -> None:
    """`oldest`: the lowest versions of Python and the libraries. Otherwise the newest Python, and the lock file."""
    if subprocess.run(
        f"grep -qw {file_system} /proc/filesystems || modprobe {file_system}", shell=True
    ).returncode:
        pytest.skip(f"this kernel has no {file_system}")
    python = from_conda_forge("python 3.11.*" if oldest else "python")
    libraries = _lowest_versions() if oldest else ["--constraint", ROOT / "requirements.lock"]
    with tempfile.TemporaryDirectory() as folder:  # other users may not enter tmp_path
        os.chmod(folder, 0o755)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
        environment |= {"PORT": str(free_ports(100)), "XDG_DATA_HOME": str(POSTGRES.shared.parents[1])}
        run = partial(subprocess.run, cwd=folder, env=environment, umask=0o022, check=True)
        wheel = os.environ.get("SIXFOLD_TEST_WHEEL") or build_wheel(Path(folder))
        run([python, "-m", "venv", "venv"])
        run(["venv/bin/pip", "install", "--quiet", wheel, *libraries])
        run(["install", "-m644", ROOT / "tests/smoke.py", "."])
        # The mounts and all processes disappear with these namespaces, also after a timeout.
        isolated = ["unshare", "--pid", "--kill-child", "--mount-proc"]
        run([*isolated, "sh", "-ec", f"mkdir disk devices; {_MOUNT[file_system]}{_TOUR}", str(user), engine])


def test_the_newest_python_on_overlayfs():
    """.ci/test-wheel runs this one."""
    _tour("overlay", "postgres")


def test_mysql_without_root_on_tmpfs():
    _tour("tmpfs", "mysql", user=_USER)


@pytest.mark.skipif(lacks("mkfs.xfs"), reason="needs xfsprogs")
def test_mysql_with_the_lowest_versions_on_xfs():
    _tour("xfs", "mysql", oldest=True)


@pytest.mark.skipif(lacks("mkfs.btrfs"), reason="needs btrfs-progs")
def test_the_lowest_versions_without_root_on_btrfs():
    _tour("btrfs", "postgres", user=_USER, oldest=True)
