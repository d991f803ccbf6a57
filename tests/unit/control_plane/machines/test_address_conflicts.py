"""Which deployments an unauthenticated claim may stop."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from prometheus_client import CollectorRegistry

from clients.address_claims import claim_addresses
from clients.services import MACHINES
from control_plane.auth.audit import AuditLog
from control_plane.auth.interceptor import AuthInterceptor
from control_plane.machines import address_conflicts
from control_plane.machines.address_conflicts import AddressConflicts
from control_plane.machines.rpc import MachineHandlers
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.state.models.machines import Machine
from runtime.clock import RealClock
from runtime.conflict_files import ConflictFiles
from runtime.data_directory import DataDirectory
from runtime.rpc.socket_transport import SocketTransport
from runtime.tls.certificates import bootstrap_ca
from runtime.tls.directory import Tls
from tests.harness.waiting import wait_until_async


def new_authority(path):
    bootstrap_ca(path, "m1", ["127.0.0.1"])
    return Tls.load(path)


@asynccontextmanager
async def control_port(folder, machines):
    """Yield the address and the address conflicts of a deployment with this many machines."""
    tls, clock = new_authority(folder.tls_dir), RealClock()
    metadata = Metadata(SqliteStore(folder.path / "metadata.db"))
    rows = tuple(Machine(f"m{n}", f"az{n}", f"127.0.0.{n}", 5440) for n in range(1, machines + 1))
    await metadata.change(lambda state: replace(state, machines=rows))
    names = {each.name for each in rows}
    conflicts = AddressConflicts(metadata, lambda: names, ConflictFiles(folder), tls, clock)
    guard = AuthInterceptor(metadata, AuditLog(metadata, clock, CollectorRegistry()), None, clock)
    handlers = MACHINES.handlers_of(MachineHandlers(metadata, None, None, clock, conflicts))
    server = await SocketTransport(tls).serve("127.0.0.1:0", guard.before(handlers), guard)
    try:
        yield server.address, conflicts
    finally:
        await server.stop()
        await metadata.close()


@pytest.mark.parametrize(
    ("is_provisional", "machines", "claimant"), [(True, 1, "127.0.0.1"), (False, 1, ""), (True, 2, "")]
)
async def test_a_claim_stops_only_a_provisional_deployment(tmp_path, is_provisional, machines, claimant):
    files = ConflictFiles(folder := DataDirectory(tmp_path))
    if is_provisional:
        files.mark_provisional()
    async with control_port(folder, machines) as (address, conflicts):
        assert await claim_addresses(Tls.load(folder.tls_dir), [address]) == set()
        assert conflicts.claimed_by() == []
        assert await claim_addresses(new_authority(tmp_path / "other"), [address]) == {"127.0.0.1"}
        assert conflicts.claimed_by() == ["127.0.0.1"]
    assert files.claimant() == claimant


async def test_a_deployment_is_established_after_it_has_run_for_a_while(tmp_path, monkeypatch):
    monkeypatch.setattr(address_conflicts, "PROVISIONAL_S", 0.0)
    files = ConflictFiles(folder := DataDirectory(tmp_path))
    files.mark_provisional()
    async with control_port(folder, 1) as (address, conflicts), asyncio.timeout(30):
        running = asyncio.create_task(conflicts.run())
        await wait_until_async(lambda: not files.is_provisional())
        running.cancel()
        assert await claim_addresses(new_authority(tmp_path / "other"), [address]) == {"127.0.0.1"}
    assert files.claimant() == ""
