"""The clusters: volumes with instances. Each one has its own failover; storage nodes and control plane serve all.

A cluster has the name of its volume. After a backtrack that name belongs to a fork, and the old volume gets another one.
"""

import asyncio
import math
from contextlib import suppress
from typing import Final

from control_plane.address_book import AddressBook
from control_plane.agents import Agents
from control_plane.decisions.backups import needed_by_backups
from control_plane.decisions.choosing_writer import Appoint
from control_plane.decisions.fork_points import ANY_LSN, Bound, Landing
from control_plane.decisions.kept_history import is_pending
from control_plane.decisions.model import RESTORING, UNFINISHED, Appointment, Instance
from control_plane.decisions.restoring import give_name
from control_plane.decisions.rules import check_free
from control_plane.failover import Failover
from control_plane.forks import Forks, landed_at
from control_plane.group_keeper import GroupKeeper
from control_plane.machines import Machines, start_instance
from control_plane.metadata.metadata import Metadata
from control_plane.observer import Observer
from runtime.clock import Clock, until_tick
from runtime.events import get_logger
from volume.database import EngineName
from volume.errors import InvalidRequest, VolumeError
from volume.ids import MAIN_VOLUME

events = get_logger("control.clusters")

_LOOK_S: Final = 1.0
_MORE: Final = (
    "`sixfold up --writers N` adds writers, and `sixfold clone NEW` makes a cluster with one writer"
)


class Clusters:
    def __init__(
        self,
        agents: Agents,
        metadata: Metadata,
        observer: Observer,
        forks: Forks,
        machines: Machines,
        clock: Clock,
    ) -> None:
        self.forks: Final = forks
        self.directory: Final = AddressBook(metadata)
        self._agents = agents
        self._metadata = metadata
        self._observer = observer
        self._machines = machines
        self._clock = clock
        self._running: dict[str, tuple[Failover | GroupKeeper, asyncio.Task[None]]] = {}
        self._deleting: set[str] = set()
        """Clusters that are being deleted. They get no Failover, which would replace each instance that is removed."""
        self._news = asyncio.Event()

    async def run(self) -> None:
        """Until cancelled."""
        await self._delete_unfinished()
        try:
            while True:
                self._news.clear()
                await self._follow()
                await self._forget_past()
                with suppress(TimeoutError):
                    async with asyncio.timeout(until_tick(_LOOK_S)):
                        await self._news.wait()
        finally:
            for name in list(self._running):
                await self._end(name)

    def wake(self) -> None:
        """Look again at once: an instance was added, and may belong to a new cluster."""
        self._news.set()
        for failover, _ in self._running.values():
            failover.wake()

    def failover_of(self, name: str) -> Failover:
        """Raises InvalidRequest when there is no cluster of that name, or when it has several writers."""
        if isinstance(found := self._keeper_of(name), GroupKeeper):
            raise InvalidRequest(
                f"{MAIN_VOLUME} has several writers, so it has neither readers nor a failover. {_MORE}"
            )
        return found

    def absence_of(self, volume: str) -> Appointment | None:
        """Set while the member of a writer group that has this volume answers no clients."""
        keeper, _ = self._running.get(MAIN_VOLUME, (None, None))
        return keeper.absent.get(volume) if isinstance(keeper, GroupKeeper) else None

    def _keeper_of(self, name: str) -> Failover | GroupKeeper:
        found = self._running.get(name or MAIN_VOLUME)
        if found is None:
            raise InvalidRequest(
                f"no cluster is called {name or MAIN_VOLUME!r}; `sixfold clusters` lists them"
            )
        return found[0]

    def trouble_of(self, name: str) -> str:
        """Why the cluster has no writer, while nothing can be done about it."""
        return self._running[name][0].trouble if name in self._running else ""

    async def _follow(self) -> None:
        """Run a Failover or a GroupKeeper for every cluster, and for no others."""
        state = await self._metadata.state()
        wanted = {MAIN_VOLUME, *(each.cluster for each in state.instances)}
        for name in self._running.keys() - wanted:
            await self._end(name)
        for name in wanted - self._running.keys() - self._deleting:
            parts = self._agents, self._metadata, self._observer, self._machines, self._clock, self.directory
            keeper = GroupKeeper(*parts, self.forks) if state.has_group(name) else Failover(*parts, name)
            self._running[name] = keeper, asyncio.create_task(keeper.run())
        for _, task in self._running.values():
            if task.done():
                task.result()  # only a bug ends it: raise its error

    async def _end(self, name: str) -> None:
        if name in self._running:
            _, task = self._running.pop(name)
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
            self.directory.update(name, ())

    async def create(self, source: str, name: str, bound: Bound | None) -> tuple[Landing, Instance]:
        """Make a cluster that begins as the source is, or was. Its volume gets the name together with its writer."""
        check_free(await self._metadata.state(), name, f"copy {source}")
        landing = await self.forks.fork(source, name + UNFINISHED, bound)
        return landing, await self._begin(name)

    async def create_empty(self, name: str, engine: EngineName) -> Instance:
        """Make a cluster whose first writer makes a new database."""
        for taken in (name, name + UNFINISHED):
            check_free(await self._metadata.state(), taken, "create")
        await self.forks.make_empty(name + UNFINISHED, engine)
        return await self._begin(name)

    async def _begin(self, name: str) -> Instance:
        fork = name + UNFINISHED
        try:
            instance = await start_instance(self._metadata, self._machines, name, fork=fork)
        except VolumeError:
            with suppress(InvalidRequest):  # the fork has its final name already
                await self._metadata.delete_volume(fork)
            raise
        self.wake()
        return instance

    async def adopt_restored(self, name: str) -> None:
        """Make a cluster of the volume that a restore has prepared. The first cluster has its instances already."""
        if name == MAIN_VOLUME:
            await self._metadata.change(lambda state: give_name(state, name))
        else:
            await start_instance(self._metadata, self._machines, name, fork=name + RESTORING)
        self.wake()

    async def delete(self, name: str) -> None:
        """End the cluster's instances and delete its volumes, or delete a snapshot. Safe to repeat."""
        if (await self._metadata.state()).has_volume(name + RESTORING):
            await self._metadata.delete_volume(name + RESTORING)
            return
        if name == "" or name in (await self._metadata.state()).volume_names(MAIN_VOLUME):
            raise InvalidRequest("the first cluster stays; `sixfold down` stops it")
        await self._refuse_if_being_copied(name)
        self._deleting.add(name)
        try:
            await self._end(name)
            await self._delete(name)
        finally:
            self._deleting.discard(name)

    async def _refuse_if_being_copied(self, name: str) -> None:
        """Storage nodes still need a volume that is being copied. This is checked before any instance is removed."""
        past = [each.volume for each in await self._metadata.past() if each.cluster == name]
        volumes = await self._metadata.volumes()
        sources = [volume for volume in volumes if volume.name in (*past, name)]
        for copy in volumes:
            if any(is_pending(copy, source) for source in sources):
                raise InvalidRequest(f"delete {name}: {copy.name} is being made of it")

    async def _delete(self, name: str) -> None:
        instances = [each.id for each in await self._metadata.instances() if each.cluster == name]
        past = [each.volume for each in await self._metadata.past() if each.cluster == name]
        for id in instances:
            await self._machines.remove(id)
            await self._metadata.remove_instance(id)
        for volume in (*past, name):
            await self._metadata.delete_volume(volume)
        self.directory.note_change()
        events.info("cluster.deleted", cluster=name, instances=" ".join(instances))

    async def backtrack(self, name: str, time_us: int) -> tuple[Landing, Appointment, int]:
        """Let the cluster go on with a fork of its volume as it was then.

        Returns where it landed, the writer's appointment, and when the cluster left the old volume (seconds since 1970).
        """
        keeper = self._keeper_of(name)
        history = await self._metadata.appointments(name)
        if not history:
            raise InvalidRequest(f"backtrack {name}: it has had no writer yet")
        if time_us > 1e6 * self._clock.now():
            raise InvalidRequest(f"backtrack {name}: that time has not come yet")
        if isinstance(keeper, GroupKeeper):
            return await keeper.backtrack(Bound(ANY_LSN, time_us))
        until_s = math.ceil(self._clock.now())
        old_name, fork = f"{name}~{until_s}", f"{name}{UNFINISHED}{until_s}"
        landing = await self.forks.fork(name, fork, Bound(ANY_LSN, time_us))
        try:
            await self._metadata.replace_volume(name, fork, old_name, until_s)
        except VolumeError:
            await self._metadata.delete_volume(fork)
            raise
        landed = landed_at(landing)
        history = await self._metadata.appointments(name)
        appointment = await keeper.appoint(Appoint(history[0].writer, f"backtrack to {landed}"), history)
        keeper.wake()
        events.info("cluster.backtracked", cluster=name, to=landed, old_volume=old_name)
        return landing, appointment, until_s

    async def _delete_unfinished(self) -> None:
        """Delete the forks of clones and backtracks that were interrupted by the end of a control plane."""
        for volume in await self._metadata.volumes():
            if UNFINISHED in volume.name:
                await self._metadata.delete_volume(volume.name)

    async def _forget_past(self) -> None:
        """Delete the volumes that clusters have left by a backtrack, once the window is over and their backup has them."""
        needed = needed_by_backups(await self._metadata.state())
        for past in await self._metadata.past():
            try:
                volume = await self._metadata.volume(past.volume)
                if past.until_s + volume.window_s < self._clock.now() and volume.id not in needed:
                    await self._metadata.delete_volume(volume.name)
            except VolumeError as error:
                events.info("volume.stays", volume=past.volume, reason=str(error))
