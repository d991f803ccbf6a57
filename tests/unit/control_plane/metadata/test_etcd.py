"""What only etcd must do: fence a deposed leader, and take the metadata over from SQLite."""

import asyncio
import os
import re
import ssl
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from control_plane.election.leadership import Leadership
from control_plane.metadata.etcd_client import EtcdClient
from control_plane.metadata.etcd_store import EtcdStore
from control_plane.metadata.leader_lease import LeaderLease
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.store import Conflict
from control_plane.state import rules
from control_plane.state.models.core import Node
from control_plane.volumes.extended_leases import ExtendedLeases
from launcher.etcd_files import EtcdFiles
from proto import etcd_pb2 as pb
from runtime.clock import RealClock
from runtime.network.addresses import host_and_port
from runtime.objects.access import ObjectStoreAccess
from runtime.objects.keyring import Keyring
from runtime.system.processor_time import children_of
from runtime.tls import certificates
from tests.harness.etcd import LONG_LEASE_S, certified, connect, one_etcd
from tests.harness.ports import free_ports
from tests.harness.waiting import wait_until_async
from volume.errors import PeerUnavailable, VolumeBusy
from volume.limits import KIB, MIB

AUTHORITY = certificates.make_ca("etcd", time.time())


@pytest.fixture
async def etcd_member(tmp_path, monkeypatch):
    monkeypatch.setattr("control_plane.election.leadership.LEADER_LEASE_S", LONG_LEASE_S)
    async with one_etcd(tmp_path, AUTHORITY) as etcd_member:
        await (await connect(etcd_member)).close()
        yield etcd_member


async def leader_on(etcd_member, clock=None):
    store = await connect(etcd_member, clock)
    return store, await store.lead("one", LONG_LEASE_S)


async def depose(store):
    """Depose the leader, which does not notice before its next heartbeat."""
    await store.client.ask("KV/DeleteRange", pb.KeyRange(key=b"leader"), pb.Empty)


async def test_a_deposed_leader_writes_nothing(etcd_member):
    old, _ = await leader_on(etcd_member)
    revision = await old.write({"a": b"1"}, 0)
    new = await connect(etcd_member)
    waiting = asyncio.create_task(new.lead("two", LONG_LEASE_S))
    await wait_until_async(lambda: new.leader == "one", interval_s=0.01)
    await depose(old)
    await waiting
    assert old.leads()
    with pytest.raises(Conflict):
        await old.write({"a": b"2"}, revision)
    assert await new.read() == ({"a": b"1"}, revision)


async def test_leadership_ends_when_the_etcd_lease_expires(etcd_member):
    store = await connect(etcd_member)
    leading = await store.lead("one", 2)
    for each in (await store.client.ask("KV/Range", pb.KeyRange(key=b"leader"), pb.RangeResponse)).kvs:
        await store.client.ask("Lease/LeaseRevoke", pb.LeaseId(id=each.lease), pb.Empty)
    await leading
    assert not store.leads()


async def test_the_lease_is_renewed_while_the_event_loop_is_busy(etcd_member):
    store = await connect(etcd_member)
    await store.lead("one", 2)
    await asyncio.sleep(0)  # lets the renewals begin
    time.sleep(3)  # noqa: ASYNC251 (stands for work that takes longer than the lease)
    assert store.leads()
    await store.write({"a": b"1"}, 0)
    await store.close()


@pytest.mark.long
async def test_a_leader_whose_event_loop_hangs_loses_the_lease(etcd_member, monkeypatch):
    monkeypatch.setattr("control_plane.metadata.leader_lease.STALL_S_MAX", 0.1)
    store = await connect(etcd_member)
    leading = await store.lead("one", 2)
    await asyncio.sleep(0)  # lets the renewals begin
    while store.leads():
        time.sleep(0.05)  # noqa: ASYNC251 (blocks the event loop)
    await leading
    await (await leader_on(etcd_member))[0].close()


async def test_a_lease_that_is_longer_than_a_stall_is_renewed(monkeypatch):
    monkeypatch.setattr("control_plane.metadata.leader_lease.STALL_S_MAX", 0.5)
    clock, renewals = RealClock(), []
    lease = LeaderLease(renewals.append, 3600, clock.monotonic(), clock)
    holding = asyncio.create_task(lease.hold())
    await wait_until_async(lambda: len(renewals) > 2, interval_s=0.01)
    holding.cancel()
    await asyncio.wait([holding])


async def test_all_pages_of_a_read_have_one_revision(etcd_member):
    store, _ = await leader_on(etcd_member)
    reader = await connect(etcd_member)
    keys = [f"key/{number}" for number in range(600)]
    revision = await store.write(dict.fromkeys(keys, b"0"), 0)
    reading = asyncio.create_task(reader.read())
    while not reading.done():
        revision = await store.write(dict.fromkeys((min(keys), max(keys)), b"%d" % revision), revision)
    found, _ = await reading
    assert found.keys() == set(keys) and found[min(keys)] == found[max(keys)]


async def test_a_leader_that_was_frozen_serves_nothing_from_memory(etcd_member):
    class JumpingClock(RealClock):
        """A real clock whose monotonic time a test can advance."""

        ahead_s = 0

        def monotonic(self):
            return super().monotonic() + self.ahead_s

    store, _ = await leader_on(etcd_member, clock := JumpingClock())
    await (metadata := Metadata(store)).state()
    clock.ahead_s = LONG_LEASE_S + 1
    with pytest.raises(PeerUnavailable, match="no longer the leader"):
        await metadata.state()


async def test_a_new_leader_waits_only_for_leases_that_were_extended(etcd_member):
    old, _ = await leader_on(etcd_member)
    metadata = Metadata(old)
    await metadata.change(lambda state: replace(state, etcd=replace(state.etcd, in_etcd=True)))
    await (leases := ExtendedLeases(metadata, RealClock())).extend(1)
    await leases.drop_expired()
    await depose(old)
    new = Metadata((await leader_on(etcd_member))[0])
    with pytest.raises(VolumeBusy):
        await leases.extend(1)
    (inherited := ExtendedLeases(new, RealClock())).inherit(await new.state())
    assert inherited.left_s(1) > 0 == inherited.left_s(2)


async def test_a_write_that_nobody_awaits_cannot_come_after_the_next_read(etcd_member):
    store, _ = await leader_on(etcd_member)
    writing = asyncio.create_task(store.write({"a": b"1"}, 0))
    await asyncio.sleep(0)  # lets the write begin
    writing.cancel()
    _, revision = await store.read()
    assert revision > 0


async def test_old_values_are_compacted(etcd_member):
    store, _ = await leader_on(etcd_member)
    revision = first = await store.write({}, 0)
    for _ in range(5):
        revision = await store.write({"a": bytes(4 * MIB)}, revision)
    with pytest.raises(VolumeBusy, match="compacted"):
        await store.client.ask("KV/Compact", pb.CompactionRequest(revision=first + 1), pb.Empty)


@pytest.mark.long
async def test_etcds_memory_levels_off(etcd_member, tmp_path):
    """etcd keeps up to 6,000 Raft entries in memory, and maps the file with the old values."""
    store, _ = await leader_on(etcd_member)
    children = (Path("/proc", pid, "status") for pid in children_of(str(os.getpid())))
    (status,) = (each for each in children if each.read_text().startswith("Name:\tetcd"))
    revision, heap_bytes = 0, []
    for _ in range(2):
        for _ in range(8_000):
            revision = await store.write({"a": bytes(4096)}, revision)
        heap_bytes.append(KIB * int(re.search(r"RssAnon:\s+(\d+)", status.read_text())[1]))
    assert heap_bytes[1] - heap_bytes[0] < 20 * MIB
    assert (EtcdFiles(tmp_path).data / "member/snap/db").stat().st_size < 100 * MIB


async def test_both_ports_demand_a_certificate_of_etcds_ca(etcd_member, tmp_path):
    of_cluster = certified(certificates.make_ca("cluster", time.time()), etcd_member.name)
    for certificate, key in of_cluster, certified(AUTHORITY, "m2.etcd"):
        with pytest.raises(VolumeBusy):
            await EtcdClient(replace(etcd_member, certificate=certificate, key=key)).members()

    async def peer_port_answers(*identity):
        context = ssl.create_default_context(cadata=etcd_member.authority)
        if identity:
            (tmp_path / "identity").write_text("".join(identity))
            context.load_cert_chain(tmp_path / "identity")
        with suppress(OSError):
            address = host_and_port(etcd_member.url.removeprefix("https://"))
            reader, writer = await asyncio.open_connection(*address, ssl=context)
            writer.write(b"GET /version HTTP/1.0\r\n\r\n")
            return b"200 OK" in await reader.read(100)
        return False

    assert await peer_port_answers(*certified(AUTHORITY, "m2.etcd"))
    assert not await peer_port_answers() and not await peer_port_answers(*of_cluster)


class Crash(BaseException):
    """A simulated crash, which no `except Exception` catches."""


async def control_plane(machine, name="control"):
    leadership = Leadership(machine / name, machine, f"127.0.0.1:{free_ports(1)}", RealClock(), lambda: None)
    store = await leadership.open(asyncio.Event())
    metadata = Metadata(store, lambda _, new: leadership.files.replicate(new))
    await metadata.state()
    await leadership.close()
    return leadership, metadata


async def test_a_crash_at_any_step_of_the_migration_leaves_one_authoritative_store(
    etcd_member, tmp_path, monkeypatch
):
    """The metadata changes after each crash, so that a copy that is left in etcd is stale."""
    steps = [
        (EtcdStore, "lead"),
        (EtcdStore, "read"),
        (EtcdStore, "write"),
        (EtcdFiles, "mark_authoritative"),
    ]
    leadership, metadata = await control_plane(tmp_path)
    Keyring(tmp_path / "control/backup").remember(
        access := ObjectStoreAccess("s3://bucket", {"key": "secret"})
    )
    for number, (owner, method) in enumerate(steps):
        await metadata.change(rules.put_nodes, [Node(f"s{number}", "az1", f"127.0.0.1:{number + 1}")], [])
        before, step = await metadata.state(), getattr(owner, method)

        def crash_after(*arguments, step=step):
            async def later(result):
                await result
                raise Crash

            if (result := step(*arguments)) is None:
                raise Crash
            return later(result)

        with monkeypatch.context() as patch, pytest.raises(Crash):
            patch.setattr(owner, method, crash_after)
            await leadership.move_to_etcd(metadata)
        await metadata.close()
        leadership, metadata = await control_plane(tmp_path)
        after, has_moved = await metadata.state(), method == "mark_authoritative"
        assert replace(after, etcd=before.etcd) == before
        assert after.etcd.in_etcd == has_moved != (tmp_path / "control/metadata.db").exists()
    await metadata.close()
    _, metadata = await control_plane(tmp_path, "next")
    assert Keyring(tmp_path / "next/backup").access(access.url) == access
    await metadata.close()


async def test_exit_if_deposed_does_not_wait_for_the_task_that_holds_the_lease(etcd_member, tmp_path):
    """After a freeze, a controller can run before the task that holds the lease."""
    EtcdFiles(tmp_path).mark_authoritative()
    clock, exits = RealClock(), []
    address = f"127.0.0.1:{free_ports(1)}"
    leadership = Leadership(tmp_path / "control", tmp_path, address, clock, lambda: exits.append("deposed"))
    store = await leadership.open(asyncio.Event())
    leadership.exit_if_deposed()
    assert exits == []
    clock.monotonic = lambda: RealClock().monotonic() + 2 * LONG_LEASE_S
    leadership.exit_if_deposed()
    assert exits == ["deposed"]
    await leadership.close()
    await store.close()


async def test_a_leader_with_a_valid_lease_exits_if_its_etcd_member_does_not_answer(tmp_path, monkeypatch):
    monkeypatch.setattr("control_plane.election.leadership.LEADER_LEASE_S", LONG_LEASE_S)
    address, deposed = f"127.0.0.1:{free_ports(1)}", asyncio.Event()
    leadership = Leadership(tmp_path / "control", tmp_path, address, RealClock(), deposed.set)
    leadership.exit_if_unreadable(VolumeBusy("without etcd, no other control plane can lead"))
    async with one_etcd(tmp_path, AUTHORITY) as etcd_member:
        await (await connect(etcd_member)).close()
        EtcdFiles(tmp_path).mark_authoritative()
        metadata = Metadata(await leadership.open(asyncio.Event()))
        await metadata.state()
        assert metadata.is_loaded
    monkeypatch.setattr("control_plane.metadata.etcd_store._TIMEOUT_S", 0)
    with pytest.raises(VolumeBusy):
        await metadata.change_as_leader(lambda state: state)
    with pytest.raises(VolumeBusy) as unreadable:
        await metadata.state()
    assert not metadata.is_loaded

    leadership.exit_if_deposed()
    for bug in KeyError(), ExceptionGroup("", [unreadable.value, KeyError()]):
        leadership.exit_if_unreadable(bug)  # it must keep its traceback
    assert not deposed.is_set()
    for error in unreadable.value, ExceptionGroup("", [unreadable.value]):
        deposed.clear()
        leadership.exit_if_unreadable(error)
        assert deposed.is_set()
    await leadership.close()
    await metadata.close()
