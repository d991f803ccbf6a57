"""One db instance: the engine on a volume, in the role that the control plane gives it.

    no orders yet ──> writer   writer.py: opens the volume; clients may read and write
                 └──> reader   reader.py: follows the writer; clients may read
                 └──> member   member.py: one of several writers, each with a volume of its own

A *life* is the time that the instance spends in one role. If new orders ask for another role or another volume, the life
ends, and the next one begins in the same process.
"""

import asyncio
import random
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from db_instance.capacity.governor import CapacityController
from db_instance.config import InstanceConfig
from db_instance.engines.engine import EngineError, EngineKind
from db_instance.engines.identity import Identity
from db_instance.engines.lease_file import LeaseFile
from db_instance.life import InstanceContext, InstanceRole, events
from db_instance.member import MemberWriter
from db_instance.mount.mounting import CannotMount
from db_instance.orders import Assignment, Role
from db_instance.reader import Reader
from db_instance.served_files import NewMount
from db_instance.tally import UsageCounters
from db_instance.tasks import until_first_ends
from db_instance.tuning import ParameterApplier
from db_instance.writer import Writer
from runtime.addresses import host_and_port
from runtime.clock import Clock
from runtime.transport import Transport
from volume.database import EngineName
from volume.errors import VolumeError
from volume_client.local.cache import LocalCache
from volume_client.local.files import CacheFiles


class DbInstance:
    def __init__(
        self,
        config: InstanceConfig,
        transport: Transport,
        clock: Clock,
        dice: random.Random,
        kind: EngineKind[Any],
        new_mount: NewMount,
        cache_files: CacheFiles,
        cpu_s: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self.config = config
        self.local_cache = LocalCache(cache_files, config.local_cache_bytes)
        self.governor = CapacityController(str(config.dir))
        self.tally = UsageCounters(clock, cpu_s)
        self.orders = Assignment()
        """The newest ones."""
        self.life: InstanceRole | None = None
        self.version = 1
        """Grows whenever the role, the phase or the applied options change."""
        self._failure_file = config.dir / "failure"
        self.failure = self._failure_file.read_text() if self._failure_file.exists() else ""
        """Why the engine did not start, which has ended this instance's last process. Empty once the engine serves."""
        self._changed = asyncio.Event()
        self._ordered = asyncio.Event()
        programs = kind.find_programs(config.mysql if config.engine is EngineName.MYSQL else config.postgres)
        kind.check_settings(programs, config.settings)
        self.tuning = ParameterApplier(partial(kind.check_settings, programs), clock, self._on_change)
        lease = LeaseFile(config.dir / "lease")
        self._around = InstanceContext(
            config,
            transport,
            clock,
            dice,
            kind,
            programs,
            new_mount,
            lease,
            self.local_cache,
            self.tally,
            self._on_change,
            self.tuning,
            Identity(config.tls, config.id, host_and_port(config.sql)[0]) if config.tls else None,
            self.governor,
        )

    @property
    def role(self) -> Role:
        return self.life.role if self.life is not None else Role.NONE

    @property
    def state(self) -> str:
        """ "ok", or what the instance is doing or waiting for."""
        return self.life.state if self.life is not None else "waiting for the control plane"

    @property
    def serves(self) -> bool:
        """Does this instance answer clients, from the volume that its newest orders name?"""
        life, wanted = self.life, self.orders.database
        if isinstance(life, Writer) and life.database.standing.course != wanted.standing.course:
            return False
        if isinstance(life, MemberWriter) and life.orders.generation != self.orders.term:
            return False
        return life is not None and life.serves and life.database.volume == wanted.volume

    def take(self, orders: Assignment) -> None:
        """Accept orders. Nothing changes if they are of an older term or standing, or the same as before."""
        if orders.database.standing.serial < self.orders.database.standing.serial:
            return
        if orders.term >= self.orders.term and orders != self.orders:
            self.orders = orders
            self.tuning.take(orders.wishes_for(self.config.id), orders.restarts)
            self.governor.take(orders.capacity)
            self._ordered.set()

    async def until_changed(self, known_version: int, longest_s: float) -> None:
        """Return once `version` differs from `known_version`, at the latest after `longest_s`."""
        try:
            async with asyncio.timeout(longest_s):
                while self.version == known_version:
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            return

    async def run(self, stopping: asyncio.Event) -> None:
        """Serve until told to stop. Raises EngineError, CannotMount or OSError if this process cannot go on."""
        around, identity = self._around, self._around.identity
        chores = (
            [identity.keep_certified(around.transport, self.config.control, around.clock)] if identity else []
        )
        try:
            await until_first_ends(self._live(), stopping.wait(), *chores)
        except (EngineError, CannotMount) as error:
            self._failure_file.write_text(str(error))
            raise
        await self.governor.close()
        await self.local_cache.close()

    async def try_start(self, files: Mapping[str, bytes]) -> None:
        """Raise EngineError if this instance could not start a writer. `files`: from the present writer's engine."""
        if try_start := self._around.kind.try_start:
            await try_start(self._around.programs, self.config.settings, files, self.config.dir)

    async def _live(self) -> None:
        """Live one life after another, as ordered."""
        await self._ordered.wait()
        if self._around.identity is not None:
            await self._around.identity.is_ready.wait()
        while True:
            orders = self.orders
            self.life = life = self._role_in(orders)(self._around, orders)
            self._on_change()
            events.info("instance.role", role=life.role, term=orders.term, writer=orders.writer)
            try:
                await until_first_ends(life.run(), self._until_refused(life))
            except VolumeError as error:
                events.warning(
                    "instance.life_over", role=life.role, reason=f"{type(error).__name__}: {error}"
                )

    def _role_in(self, orders: Assignment) -> type[Writer | Reader]:
        if orders.group is not None:
            return MemberWriter
        return Writer if orders.writer == self.config.id else Reader

    async def _until_refused(self, life: InstanceRole) -> None:
        """Pass new orders on to the life. Return when they ask for another life."""
        while life.accept(self.orders) and type(life) is self._role_in(self.orders):
            self._ordered.clear()
            await self._ordered.wait()

    def _on_change(self) -> None:
        if self.failure and (self.serves or (isinstance(self.life, Reader) and self.life.stands_by)):
            self.failure = ""
            self._failure_file.unlink(missing_ok=True)
        self.version += 1
        self._changed.set()
