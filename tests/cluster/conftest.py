"""Fixtures: real clusters on their own ports, and directories for an engine without a cluster."""

import asyncio
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.engine_host import EngineHost
from tests.harness.real_cluster import Cluster, running


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with running(tmp_path) as made:
        yield made


@pytest.fixture
def one_copy(tmp_path: Path) -> Iterator[Cluster]:
    """The cheapest deployment, for a test that is not about quorums and changes more than `reused` restores."""
    with Cluster(tmp_path) as made:
        made.up("--copies=1")
        yield made


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """For a file whose tests change more than `reused` restores."""
    with running(tmp_path_factory.mktemp("shared")) as made:
        yield made


@pytest.fixture(scope="session")
def empty_volume(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A volume with an empty database. Tests copy it, because `initdb` is slow."""

    async def initialise() -> Path:
        async with EngineHost(tmp_path_factory.mktemp("made")) as host:
            await host.engine.initialise()
            return host.volume

    return asyncio.run(initialise())


@pytest.fixture
def host_folder(tmp_path: Path, empty_volume: Path) -> Path:
    """For an EngineHost, with an empty database."""
    subprocess.run(["cp", "-a", empty_volume, tmp_path / "volume"], check=True)
    return tmp_path
