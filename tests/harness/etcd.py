"""A real etcd with one member, started as on the first machine of a cluster."""

import time
from contextlib import asynccontextmanager, suppress

from control_plane.metadata.etcd_client import EtcdClient
from control_plane.metadata.etcd_store import EtcdStore
from launcher.etcd import start_etcd
from launcher.etcd_files import EtcdFiles, LocalEtcdMember
from launcher.etcd_program import find_etcd_programs
from runtime.clock import RealClock
from runtime.tls import certificates
from tests.harness.ports import free_ports
from tests.harness.waiting import wait_until_async
from volume.errors import VolumeBusy

LONG_LEASE_S = 60
"""It outlasts any delay of a busy machine."""


def certified(authority, name):
    """A certificate and its key."""
    key = certificates.make_key()
    request = certificates.make_request(key)
    return certificates.sign(authority, request, name, [name, "127.0.0.1"], time.time()), key


@asynccontextmanager
async def one_etcd(machine, authority=None):
    authority, port = authority or certificates.make_ca("etcd", time.time()), free_ports(2)
    certificate, key = certified(authority, "m1.etcd")
    addresses = f"127.0.0.1:{port}", f"https://127.0.0.1:{port + 1}"
    etcd_member = LocalEtcdMember(0, "m1.etcd", *addresses, (), True, certificate, authority.certificate, key)
    (folder := EtcdFiles(machine)).save(etcd_member)
    etcd = await start_etcd((await find_etcd_programs())[0], folder, etcd_member)
    try:
        yield etcd_member
    finally:
        etcd.kill()
        await etcd.wait()


async def connect(etcd_member, clock=None):
    """Returns once etcd answers."""
    store = EtcdStore(EtcdClient(etcd_member), clock or RealClock())

    async def answers():
        with suppress(VolumeBusy):
            await store.read()
            return True

    await wait_until_async(answers, 30, 0.02)
    return store
