"""Which etcd a machine runs. Scripts that only print a version replace the programs."""

from pathlib import Path

import pytest

from launcher.etcd_files import EtcdFiles
from launcher.etcd_program import EtcdProgram, choose_program, find_etcd_programs
from runtime import programs
from volume.errors import InvalidRequest


def etcd_at(path, version):
    path.write_text(f"#!/bin/sh\necho 'etcd Version: {version}'\n")
    path.chmod(0o755)
    return path


@pytest.fixture
def on_arm64(tmp_path, monkeypatch):
    monkeypatch.setattr("platform.machine", lambda: "aarch64")
    monkeypatch.setattr("sys.prefix", str(tmp_path))
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path))


async def test_arm64_uses_the_etcd_of_the_system(tmp_path, on_arm64):
    with pytest.raises(InvalidRequest, match=r"none for aarch64: install etcd 3.4 to 3.7"):
        await find_etcd_programs()
    path = etcd_at(tmp_path / "etcd", "3.6.5")
    assert await find_etcd_programs() == [EtcdProgram(path, 6)]
    assert not programs.ETCD.shared.parent.exists()
    assert "ETCD_UNSUPPORTED_ARCH" in EtcdProgram(path, 4).environment


async def test_a_failed_download_is_reported(tmp_path, on_arm64, monkeypatch):
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    programs.ETCD.shared.parent.write_text("a file instead of the download's directory")
    with pytest.raises(InvalidRequest, match=r"its download failed: install etcd 3.4 to 3.7"):
        await find_etcd_programs()


@pytest.mark.parametrize("version", ["3.3.25", "3.8.0", "4.5.0", None])
async def test_the_operators_link_is_never_replaced_by_a_default(tmp_path, on_arm64, version):
    etcd_at(tmp_path / "etcd", "3.5.16")
    (folder := EtcdFiles(tmp_path / "m1")).program.parent.mkdir()
    folder.program.symlink_to(etcd_at(tmp_path / "chosen", version) if version else tmp_path / "missing")
    with pytest.raises(InvalidRequest, match=f"is etcd {version}" if version else "cannot run"):
        await find_etcd_programs(folder)


def test_a_member_runs_the_clusters_minor_version_or_the_next():
    fetched, system = found = EtcdProgram(Path("fetched"), 4), EtcdProgram(Path("system"), 6)
    chosen = [choose_program(found, minor, Path("link")) for minor in (None, 4, 5, 6)]
    assert chosen == [fetched, fetched, system, system]
    with pytest.raises(InvalidRequest, match="cannot be downgraded"):
        choose_program([fetched], 5, Path("link"))
    with pytest.raises(InvalidRequest, match=r"cannot skip a version. Install etcd 3.4 or 3.5"):
        choose_program([system], 4, Path("link"))
