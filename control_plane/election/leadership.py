"""Selects the authoritative metadata store, and acquires the leadership that is needed to use it.

One marker file decides (launcher/etcd_files.py): with it etcd is authoritative, and without it SQLite. The
first control plane creates the file when etcd has a complete copy, and no other control plane exists before
that. So exactly one store is authoritative after a crash.
"""

import asyncio
import os
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

from control_plane.election.rules import moved
from control_plane.election.standby import Standby
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.replicated_files import ReplicatedFiles
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.metadata.store import Conflict, Store
from launcher.etcd_files import EtcdFiles, LocalEtcdMember
from runtime.clock import Clock
from runtime.files.log_file import HASTY_EXIT_S, flush_logs
from runtime.logs import get_logger
from runtime.tls.directory import Tls
from volume.errors import VolumeBusy

if TYPE_CHECKING:
    from control_plane.metadata.etcd_store import EtcdStore

events = get_logger("control.leadership")

LEADER_LEASE_S: Final = 2
_MOVE_S: Final = 5.0
_POLL_S: Final = 0.2


def _exit_process() -> None:
    """Exit at once, because a deposed leader must not act or respond.

    The machine restarts it as a standby.
    """
    flush_logs(HASTY_EXIT_S)
    os._exit(1)


class Leadership:
    """This control plane's part in leader election, and the migration from SQLite to etcd."""

    def __init__(
        self,
        folder: Path,
        machine: Path | None,
        address: str,
        clock: Clock,
        on_deposed: Callable[[], None] = _exit_process,
        tls: Tls | None = None,
    ) -> None:
        """`folder` is the control plane's directory, and `machine` its machine's data directory, if any."""
        self.address: Final = address
        self.etcd: EtcdStore | None = None
        self.files: Final = ReplicatedFiles(folder)
        self._sqlite = folder / "metadata.db"
        self._etcd_files = EtcdFiles(machine) if machine else None
        self._clock = clock
        self._on_deposed = on_deposed
        self._standby = Standby(address, lambda: self.etcd.leader if self.etcd else "", tls)

    async def open(self, stop: asyncio.Event) -> Store | None:
        """Wait as a standby until this control plane leads, and return the store.

        Returns None if stopped first.
        """
        if self._etcd_files is None or not self._etcd_files.is_authoritative():
            return SqliteStore(self._sqlite)
        self._sqlite.unlink(missing_ok=True)
        await self._standby.start()
        events.info("control.stands_by")
        leading, stopping = (
            asyncio.create_task(self._lead(self._etcd_files)),
            asyncio.create_task(stop.wait()),
        )
        await asyncio.wait([leading, stopping], return_when=asyncio.FIRST_COMPLETED)
        stopping.cancel()
        if not leading.cancel():
            return leading.result()
        await self.close()
        if self.etcd:
            await self.etcd.close()
        return None

    async def _lead(self, folder: EtcdFiles) -> Store:
        while (etcd_member := folder.etcd_member()) is None:
            await self._clock.sleep(_POLL_S)
        self.etcd = self._connect(etcd_member)
        self._watch_lease(await self.etcd.lead(self.address, LEADER_LEASE_S))
        events.info("control.leads")
        return self.etcd

    def _connect(self, etcd_member: LocalEtcdMember) -> "EtcdStore":
        # gRPC is slow to import, and a deployment on SQLite does not need it.
        from control_plane.metadata.etcd_client import EtcdClient
        from control_plane.metadata.etcd_store import EtcdStore

        return EtcdStore(EtcdClient(etcd_member), self._clock)

    def _watch_lease(self, leading: asyncio.Future[None]) -> None:
        def deposed(_: object) -> None:
            if not leading.cancelled():
                self.exit_if_deposed()

        leading.add_done_callback(deposed)

    def exit_if_deposed(self) -> None:
        """Exit if the leader's lease has expired. Call this only after `open` has returned a store."""
        if self.etcd is not None and not self.etcd.leads():
            events.warning("control.deposed")
            self._on_deposed()

    def exit_if_unreadable(self, error: Exception) -> None:
        """Give way to another leader if etcd does not answer. A member with a stalled disk still renews leases."""
        _, other_errors = ExceptionGroup("", [error]).split(VolumeBusy)
        if self.etcd is not None and other_errors is None:
            events.warning("control.deposed", reason="this machine's etcd member does not answer")
            self._on_deposed()

    async def move_to_etcd(self, metadata: Metadata) -> None:
        """Migrate the metadata, once this machine's etcd has started. Retry after VolumeError or OSError."""
        folder = self._etcd_files
        if folder is None or not folder.has_data() or (etcd_member := folder.etcd_member()) is None:
            return
        etcd = self._connect(etcd_member)

        def commit() -> None:
            try:
                folder.mark_authoritative()
            except OSError as error:  # the file may exist anyway; the next start finds out
                events.error("metadata.move_in_doubt", reason=str(error))
                self._on_deposed()
                raise
            self.etcd = etcd
            self._watch_lease(leading)

        try:
            async with asyncio.timeout(_MOVE_S):
                leading = await etcd.lead(self.address, LEADER_LEASE_S)
            await metadata.move_to(etcd, lambda state: self.files.replicate(moved(state)), commit)
        except Conflict:
            raise VolumeBusy("move the metadata: etcd has changed meanwhile") from None
        finally:
            if self.etcd is None:
                await etcd.close()
        self._sqlite.unlink()
        events.info("metadata.moved", to="etcd")

    def free_address(self) -> None:
        """Close the standby's listener, so that the leader's server can use the address."""
        self._standby.stop_listening()

    async def close(self) -> None:
        await self._standby.stop()
