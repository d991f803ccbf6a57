"""Performs a step of a rotation on this machine (control_plane/machines/rotation_rules.py).

Each action first checks whether it is needed, so a step can be repeated after a kill at any point.
"""

import shutil
from dataclasses import replace
from typing import Final

from clients.pki import TRUST
from clients.services import ETCD_MEMBERSHIP
from launcher.etcd_files import ETCD_ID, EtcdFiles
from launcher.local_processes import ProcessSupervisor
from proto import etcd_members_pb2, trust_pb2
from proto import machines_pb2 as pb
from runtime.aws.signature import KEY_FILE
from runtime.data_directory import DataDirectory
from runtime.objects.opening import write_privately
from runtime.password_file import read_replica_password, write_password, write_replica_password
from runtime.rpc.transport import Transport
from runtime.tls import directory
from runtime.tls.directory import AUTHORITY_FILE, CERTIFICATE_FILE, CONFIRMATIONS, confirmation
from volume.errors import VolumeError

_SETTLE_S: Final = 3.0
"""How long a restarted process runs before the step is complete, and the next machine restarts its own."""


class RotationInstaller:
    """The part of a machine's agent that installs new certificates and passwords."""

    def __init__(self, folder: DataDirectory, processes: ProcessSupervisor, transport: Transport) -> None:
        self.report = pb.RotationReport()
        self._folder = folder
        self._processes = processes
        self._transport = transport
        self._control = folder.control_address(processes.spec())
        self._confirms_in = folder.tls_dir if processes.spec().machine else folder.path

    async def perform(self, step: pb.RotationStep) -> None:
        """Work on the step, and update `report`. Call this until the step is empty."""
        confirmations = self._confirms_in / CONFIRMATIONS
        if not step.id:
            shutil.rmtree(confirmations, ignore_errors=True)
            return
        try:
            confirmations.mkdir(exist_ok=True)
            waits_for = await (self._install_passwords(step) if step.password else self._install_cas(step))
        except (VolumeError, OSError) as error:
            waits_for = [f"a retry after this error: {error}"]
        self.report = pb.RotationReport(done="" if waits_for else step.id, waits_for=", ".join(waits_for))

    async def _install_passwords(self, step: pb.RotationStep) -> list[str]:
        """Return the processes that do not use the new passwords yet."""
        file = self._folder.password_file
        if read_replica_password(file) != step.replica_password:
            async with self._processes.stopped("api"):
                write_privately(self._folder.data_dir("api") / KEY_FILE, step.api_key_file)
                write_password(file, step.password)
                write_replica_password(file, step.replica_password)  # last, because instances watch this one
        return self._starting("api") + self._unconfirmed(step.replica_password, "instance")

    async def _install_cas(self, step: pb.RotationStep) -> list[str]:
        """Return the processes that do not use the new certificates yet."""
        if (file := self._folder.tls_dir / AUTHORITY_FILE).read_text() != step.authority:
            directory.write_atomically(file, step.authority)
        await self._reissue_certificate(step.authority)
        if not await self._reissue_etcd_certificate(step.etcd_authority):
            return [ETCD_ID]
        return self._starting("etcd", "control") + self._unconfirmed(step.authority, "instance", "endpoints")

    def _starting(self, *roles: str) -> list[str]:
        """The database works without the API, so nothing waits for one that was killed or cannot start."""
        found = (it for it in self._processes.statuses() if it.role in roles and it.age_s < _SETTLE_S)
        return [it.id for it in found if it.role != "api" or (it.wanted == "running" and not it.crashes)]

    def _unconfirmed(self, installed: str, *roles: str) -> list[str]:
        """A process that does not run needs no confirmation, because it reads the files when it starts."""
        running = (each for each in self._processes.statuses() if each.pid and each.role in roles)
        names = ("gateway" if each.role == "endpoints" else each.id for each in running)
        return [each for each in names if not confirmation(self._confirms_in, each, installed).exists()]

    async def _reissue_certificate(self, authority: str) -> None:
        from runtime.tls import certificates  # a large import

        folder = self._folder.tls_dir
        directory.complete_replacement(folder)
        if certificates.is_issued_by(old := (folder / CERTIFICATE_FILE).read_text(), authority):
            return
        key = certificates.make_key()
        request = trust_pb2.CertifyRequest(
            name=certificates.name_in(old),
            hosts=certificates.hosts_in(old),
            certificate_request=certificates.make_request(key),
        )
        reply = await TRUST.ask(self._transport, self._control, request, trust_pb2.CertifyReply)
        directory.replace_key(folder, key, reply.certificate)

    async def _reissue_etcd_certificate(self, authority: str) -> bool:
        """Return False if this machine is still joining etcd. etcd and its client read their CAs only at the start."""
        from runtime.tls import certificates

        if not self._processes.spec().of_role("etcd"):
            return True
        files = EtcdFiles(self._folder.path)
        if (member := files.etcd_member()) is None or member.authority == authority:
            return member is not None
        key = certificates.make_key()
        request = etcd_members_pb2.GetMemberRequest(
            certificate_request=certificates.make_request(key), number=member.number
        )
        reply = await ETCD_MEMBERSHIP.ask(
            self._transport, self._control, request, etcd_members_pb2.GetMemberReply
        )
        async with self._processes.stopped("control", "etcd"):
            if files.etcd_member() == member:
                files.save(replace(member, certificate=reply.certificate, authority=reply.authority, key=key))
        return False
