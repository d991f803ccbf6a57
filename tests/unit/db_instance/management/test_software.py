"""How an instance chooses and downloads binaries. A stub stands in for the download library and the engine."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from cluster.engines.software import Software
from db_instance.config import parse_arguments
from db_instance.engines.engine import EngineError
from db_instance.engines.kinds import kind_of
from db_instance.management.software import Installations

_RATTLER = """
import os
class Platform(str):
    current = str
class VirtualPackage:
    detect = list
async def solve(*_, **__):
    if os.environ.get("OFFLINE"):
        raise OSError("no network")
    return []
async def install(_, folder, **__):
    (folder / "bin").mkdir(parents=True)
    (folder / "bin/postgres").touch()
"""


@pytest.fixture
def installations(tmp_path, monkeypatch):
    """Makes the `Installations` of an instance with these further options. Its own binaries are of version 15."""
    (tmp_path / "rattler.py").write_text(_RATTLER)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))

    def make(*options):
        addresses = [f"--{name}=127.0.0.1:1" for name in ("control", "listen", "metrics", "sql")]
        config = parse_arguments(["--id=db1", "--az=az1", f"--dir={tmp_path}", *addresses, *options])
        kind = kind_of(config.engine)._replace(
            find_programs=lambda folder: SimpleNamespace(folder=folder, release="15.1" if options else "17.1")
        )
        return Installations(config, kind)

    return make


async def _folder(installations, version, marker=None):
    async def read(path):
        return {"data/PG_VERSION": version, "software": marker}[path]

    return (await installations.choose(read, lambda _: None)).programs.folder


async def test_a_failed_download_says_why_and_is_repeated(installations, tmp_path, monkeypatch):
    instance = installations()
    monkeypatch.setenv("OFFLINE", "1")
    with pytest.raises(EngineError, match=r"PostgreSQL 16 is not installed.*no network"):
        await _folder(instance, b"16\n")
    monkeypatch.delenv("OFFLINE")
    assert await _folder(instance, b"16\n") == tmp_path / "sixfold/postgresql-16/bin"


async def test_own_binaries_apply_unless_the_volume_names_another_series(installations, tmp_path):
    instance = installations("--postgres=/own")
    instance.requested = Software("18")
    assert (
        await _folder(instance, b"17") == await _folder(instance, b"15", b'{"version": "15"}') == Path("/own")
    )
    marker = b'{"version": "16", "extensions": ["postgis"]}'
    assert await _folder(instance, b"16", marker) == tmp_path / "sixfold/postgresql-16+postgis/bin"


@pytest.mark.parametrize(
    "marker", [b"{", b"[]", b'{"later": 1}', b'{"version": "/bin"}', b'{"extensions": ["curl"]}']
)
async def test_a_bad_marker_installs_nothing(installations, tmp_path, marker):
    with pytest.raises(EngineError, match="corrupt, or from a later release"):
        await _folder(installations(), b"17", marker)
    assert not (tmp_path / "sixfold").exists()
