"""The state, cached in memory and persisted in a store.

control_plane/state/state.py and control_plane/state/rules.py document the methods. Each change is atomic, and becomes visible
only when it is durable.
"""

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from typing import Any, Concatenate, Final, ParamSpec, TypeAlias, TypeVar

from cluster.endpoint import Endpoint
from cluster.engine import Database
from control_plane.metadata.encoding import decode_values, encode_changes, state_of
from control_plane.metadata.encryption import ValueEncryption
from control_plane.metadata.store import Conflict, Store
from control_plane.state import rules
from control_plane.state.model import Instance, Node
from control_plane.state.state import State
from runtime.encryption.master_key import DataKey
from volume.errors import PeerUnavailable, VolumeBusy

_PAGE_KEYS: Final = 256

P = ParamSpec("P")
T = TypeVar("T")
_Method: TypeAlias = Callable[Concatenate["Metadata", P], Coroutine[Any, Any, T]]


def _reads(question: Callable[Concatenate[State, P], T]) -> "_Method[P, T]":
    async def method(self: "Metadata", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return question(await self.state(), *args, **kwargs)

    return method


def _changes(rule: Callable[Concatenate[State, P], State]) -> "_Method[P, None]":
    async def method(self: "Metadata", /, *args: P.args, **kwargs: P.kwargs) -> None:
        await self.change(lambda state: rule(state, *args, **kwargs))

    return method


def _changes_and_reads(
    rule: Callable[Concatenate[State, str, P], State], question: Callable[[State, str], T]
) -> "_Method[Concatenate[str, P], T]":
    async def method(self: "Metadata", name: str, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return question(await self.change(lambda state: rule(state, name, *args, **kwargs)), name)

    return method


class Metadata:
    """Reads and changes the control plane's state, one change at a time."""

    def __init__(
        self,
        store: Store,
        annotate: Callable[[State, State], State] = lambda _, new: new,
        key: DataKey | None = None,
    ) -> None:
        """`annotate` gets the state before and after each change, and returns the state to store."""
        self.key = key
        """The key of an encrypted deployment."""
        self._encryption = ValueEncryption(key)
        self._annotate = annotate
        self._store = store
        self._state: State | None = None
        self.known = State()
        """The last state that was read or stored, for code that cannot wait."""
        self._revision = 0
        self._turn = asyncio.Lock()

    async def state(self) -> State:
        self.check_leading()
        return self._state or await self.change(lambda state: state)

    def check_leading(self) -> None:
        """Raise PeerUnavailable unless this is the leader: after a freeze, its state may be stale."""
        if not self._store.leads():
            raise PeerUnavailable("cannot read the metadata: this control plane is no longer the leader")

    async def change(self, rule: Callable[[State], State], *, always_write: bool = False) -> State:
        """Apply a rule, and store the result.

        `always_write` writes even if nothing changes, which proves that no other control plane has taken
        over.
        """
        async with self._turn:
            self.check_leading()
            if self._state is None:
                stored, self._revision = await self._store.read()
                self._state = await self._decode(stored)
            state = self._annotate(self._state, rule(self._state))
            try:
                if (changed := encode_changes(self._state, state)) or always_write:
                    self._revision = await self._store.write(self._encryption.seal(changed), self._revision)
            except BaseException as error:
                self._state = None  # only the store knows what it holds now
                if isinstance(error, Conflict):
                    raise VolumeBusy(
                        "cannot write the metadata: it was changed concurrently; try again"
                    ) from error
                raise
            self._state = self.known = state
            return state

    async def _decode(self, stored: Mapping[str, bytes]) -> State:
        """Decode the keys in pages, and let other tasks run in between."""
        items = list(stored.items())
        values: dict[str, Any] = {}
        for at in range(0, len(items), _PAGE_KEYS):
            if at:
                await asyncio.sleep(0)
            values |= decode_values(self._encryption.open(dict(items[at : at + _PAGE_KEYS])))
        return state_of(values)

    async def move_to(self, store: Store, rule: Callable[[State], State], commit: Callable[[], None]) -> None:
        """Migrate the state, changed by the rule, to another store.

        That store is used once `commit` has returned.
        """
        async with self._turn:
            (stored, _), (remains, revision) = await self._store.read(), await store.read()
            state = rule(before := await self._decode(stored))
            changed = self._encryption.seal(encode_changes(before, state))
            revision = await store.write({**dict.fromkeys(remains), **stored, **changed}, revision)
            commit()
            old, self._store, self._state, self._revision = self._store, store, state, revision
            self.known = state
            await old.close()

    async def close(self) -> None:
        await self._store.close()

    async def nodes(self) -> tuple[Node, ...]:
        return (await self.state()).nodes

    async def instances(self) -> tuple[Instance, ...]:
        return (await self.state()).instances

    async def endpoints(self) -> tuple[Endpoint, ...]:
        return (await self.state()).endpoints

    async def database(self, name: str) -> Database:
        return (await self.state()).database(name)

    async def put_endpoint(self, endpoint: Endpoint) -> None:
        await self.put_endpoints([endpoint])

    volume = _reads(State.volume)
    volumes = _reads(State.volumes)
    moments = _reads(State.moments)
    appointments = _reads(State.appointments)
    past = _reads(State.past)

    put_nodes = _changes(rules.put_nodes)
    set_draining = _changes(rules.set_draining)
    remove_node = _changes(rules.remove_node)
    remove_instance = _changes(rules.remove_instance)
    put_endpoints = _changes(rules.put_endpoints)
    remove_endpoint = _changes(rules.remove_endpoint)
    begin_cluster = _changes(rules.begin_cluster)
    replace_volume = _changes(rules.replace_volume)
    delete_volume = _changes(rules.delete_volume)
    set_window = _changes(rules.set_window)
    promote = _changes(rules.promote)
    note_served = _changes(rules.note_served)
    note_history = _changes(rules.note_history)
    mark_created = _changes(rules.mark_created)
    set_loss_accepted = _changes(rules.set_loss_accepted)

    create_volume = _changes_and_reads(rules.create_volume, State.volume)
    create_fork = _changes_and_reads(rules.create_fork, State.volume)
    grant_epoch = _changes_and_reads(rules.grant_epoch, State.volume)
    add_group = _changes_and_reads(rules.add_group, State.volume)
    begin_change = _changes_and_reads(rules.begin_change, State.volume)
    end_change = _changes_and_reads(rules.end_change, State.volume)
    note_moment = _changes_and_reads(rules.note_moment, State.moments)
