"""The etcd membership controller with real etcd members.

Each machine is two tasks: its etcd member, and that controller.
"""

import asyncio
import os
import shutil
import time
from contextlib import suppress
from dataclasses import replace

import pytest

from clients.services import ETCD_MEMBERSHIP
from cluster.routing.ports import CONTROL_PORT
from control_plane.election.controller import EtcdMembershipController
from control_plane.election.leadership import Leadership
from control_plane.machines.join_rules import change_machine
from control_plane.metadata.metadata import Metadata
from control_plane.state.models.machines import Machine
from control_plane.state.rules import create_volume
from launcher.etcd import run_member
from launcher.etcd_files import EtcdFiles
from runtime.clock import RealClock
from runtime.rpc.socket_transport import SocketTransport
from runtime.tls import certificates
from runtime.tls.directory import Tls, write_identity
from tests.harness.etcd import certified
from tests.harness.ports import free_ports
from volume.errors import InvalidRequest, VolumeError

pytestmark = pytest.mark.long


class Machines:
    """A set of simulated machines, each of which may run etcd and a control plane."""

    def __init__(self, path):
        port, authority = free_ports(20), certificates.make_ca("cluster", time.time())
        self.all = {
            f"m{n}": Machine(f"m{n}", f"az{min(n, 3)}", f"127.0.0.{n}", port, n == 1) for n in (1, 2, 3, 4)
        }
        self.path, self.tasks, self.down, self.metadata = path, {}, set(), None
        self.control = ",".join(each.at(CONTROL_PORT) for each in self.all.values())
        for name in self.all:
            write_identity(path / name / "tls", authority.certificate, *certified(authority, name))

    async def run_etcd(self, name):
        while True:
            await run_member(EtcdFiles(self.path / name), Tls.load(self.path / name / "tls"), self.control)

    async def run_control(self, name):
        while True:
            deposed = asyncio.Event()
            life = asyncio.create_task(self.live(name, deposed))
            life.add_done_callback(lambda _, deposed=deposed: deposed.set())
            try:
                await deposed.wait()
            finally:
                life.cancel()
                with suppress(asyncio.CancelledError, VolumeError):
                    await life

    async def live(self, name, deposed):
        folder, address = self.path / name, self.all[name].at(CONTROL_PORT)
        leadership = Leadership(folder / "control", folder, address, RealClock(), deposed.set)
        transport, server = SocketTransport(Tls.load(folder / "tls")), None
        try:
            metadata = Metadata(await leadership.open(asyncio.Event()))
            await metadata.change(lambda it: replace(it, machines=it.machines or tuple(self.all.values())))
            keeper = EtcdMembershipController(
                metadata, leadership, lambda: self.all.keys() - self.down, list, RealClock()
            )
            leadership.free_address()
            server, self.metadata = (
                await transport.serve(address, ETCD_MEMBERSHIP.handlers_of(keeper)),
                metadata,
            )
            await keeper.run()
        finally:
            await leadership.close()
            for part in server and server.stop, leadership.etcd and leadership.etcd.close:
                part and await part()

    async def follow(self):
        """Start and stop the tasks, as a machine does with its processes."""
        state = self.metadata and self.metadata.known
        wanted = {
            (self.run_control, it.name)
            for it in (state.machines if state else self.all.values())
            if it.runs_control
        }
        wanted |= {(self.run_etcd, each.machine) for each in (state.etcd.members if state else ())}
        wanted = {each for each in wanted if each[1] not in self.down}
        for key in self.tasks.keys() - wanted:
            await self.end(key)
        for run, name in wanted - self.tasks.keys():
            self.tasks[run, name] = asyncio.create_task(run(name))
        for task in self.tasks.values():
            assert not task.done(), task.exception()

    async def end(self, key):
        (task := self.tasks.pop(key)).cancel()
        await asyncio.wait([task])

    async def until(self, condition):
        while True:
            await self.follow()
            with suppress(VolumeError):
                if self.metadata and condition(await self.metadata.state()):
                    return
            await asyncio.sleep(0.1)

    async def until_voters(self, *names):
        await self.until(
            lambda it: {(s.machine, s.votes) for s in it.etcd.members} == {(n, True) for n in names}
        )


async def test_members_join_leave_and_are_replaced(tmp_path):
    machines = Machines(tmp_path)
    try:
        await machines.until_voters("m1", "m2", "m3")

        number = machines.metadata.known.etcd.etcd_member_of("m3").number
        await machines.end((machines.run_etcd, "m3"))
        shutil.rmtree(tmp_path / "m3/etcd/data")
        await machines.until(
            lambda it: (
                (etcd_member := it.etcd.etcd_member_of("m3"))
                and etcd_member.votes
                and etcd_member.number != number
            )
        )

        await machines.metadata.change(lambda state: change_machine(state, "m1", leaving=True))
        await machines.until_voters("m2", "m3", "m4")

        machines.down = {"m1", "m2", "m3"}
        await machines.follow()
        EtcdFiles(tmp_path / "m4").alone.touch()
        await machines.end((machines.run_etcd, "m4"))
        await machines.until_voters("m4")

        shutil.rmtree(tmp_path / "m2/etcd")
        machines.down.remove("m2")
        await machines.until_voters("m2", "m4")
    finally:
        for key in list(machines.tasks):
            await machines.end(key)


@pytest.mark.skipif("ETCD_3_5" not in os.environ, reason="ETCD_3_5 must name an etcd 3.5 executable")
async def test_members_are_upgraded_one_by_one_and_never_downgraded(tmp_path):
    machines, newer = Machines(tmp_path), os.environ["ETCD_3_5"]
    folders = {name: EtcdFiles(tmp_path / name) for name in machines.all}

    async def until_version(minor, *names):
        await machines.until(lambda _: all(folders[name].cluster_minor() == minor for name in names))

    async def write(name):
        """Write to etcd, which needs a quorum. The leader may change in the meantime."""
        while True:
            await machines.until(lambda _: True)
            with suppress(VolumeError):
                return await machines.metadata.change(lambda it: create_volume(it, name, 1))

    async def assert_refused(name):
        with pytest.raises(InvalidRequest, match=r"is etcd 3.4, but the etcd cluster has version 3.5"):
            await run_member(folders[name], Tls.load(tmp_path / name / "tls"), machines.control)

    try:
        await machines.until_voters("m1", "m2", "m3")
        for name in "m1", "m2", "m3":
            await until_version(4, "m1", "m2", "m3")
            await machines.end((machines.run_etcd, name))
            (folders[name].path / "minor-version").unlink()  # as an older release has left the directory
            folders[name].program.symlink_to(newer)
            await write(name)
        await until_version(5, "m1", "m2", "m3")

        await machines.end((machines.run_etcd, "m3"))
        folders["m3"].program.unlink()
        await assert_refused("m3")
        folders["m3"].program.symlink_to(newer)
        await write("after")

        joining = asyncio.create_task(assert_refused("m4"))
        await machines.metadata.change(lambda state: change_machine(state, "m3", leaving=True))
        await joining
        folders["m4"].program.symlink_to(newer)
        await machines.until_voters("m1", "m2", "m4")
        assert list((await write("last")).named()) == ["m1", "m2", "m3", "after", "last"]
    finally:
        for key in list(machines.tasks):
            await machines.end(key)
