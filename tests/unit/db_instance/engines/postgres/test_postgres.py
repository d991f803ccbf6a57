"""How an instance observes PostgreSQL, without a real server."""

import asyncio
from pathlib import Path

import pytest

from db_instance.engines.engine import EngineError, EngineKilled
from db_instance.engines.postgres import server
from tests.harness.engine_host import EngineHost


def _host(folder: Path) -> EngineHost:
    """Its volume says that a server is ready, but none responds."""
    host = EngineHost(folder)
    (host.volume / "data").mkdir()
    (host.volume / "data" / "postmaster.pid").write_text("\n" * 7 + "ready\n")
    return host


async def test_a_server_that_ends_right_after_its_start_may_be_restarted(tmp_path: Path) -> None:
    async with _host(tmp_path) as host:
        starting = asyncio.create_task(host.engine.ready())
        await asyncio.sleep(0.1)
        host.engine.kill()
        with pytest.raises(EngineKilled, match="right after it started"):
            await starting


async def test_a_server_without_a_lease_is_killed_even_if_its_processes_cannot_end_yet(
    tmp_path: Path,
) -> None:
    with pytest.raises(EngineKilled, match="right after it started"):
        await _host(tmp_path).engine.ready()


async def test_a_server_that_runs_and_refuses_its_instance_is_not_restarted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "_REFUSED_S", 0.1)
    async with _host(tmp_path) as host:
        with pytest.raises(EngineError, match="refuses its own instance: connection") as caught:
            await host.engine.ready()
        assert not isinstance(caught.value, EngineKilled)
