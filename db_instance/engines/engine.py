"""All that an instance knows about a database engine. A new engine implements `Engine`, and adds its `EngineKind` to kinds.py."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Generic, NamedTuple, Protocol, TypeVar, runtime_checkable

from clients.access import AccessClient
from cluster.engine import EngineUpgrade, Login, LoginRules, SessionDetails, StaleIndex
from cluster.parameters import NO_OPTIONS, ClusterParameters, Sibling
from cluster.regions import Progress
from cluster.writer_group import GroupAssignment, MemberState
from db_instance.engines.identity import Identity
from db_instance.engines.lease_file import LeaseFile
from db_instance.engines.owner import Owner
from db_instance.files.file_names import FileNames
from runtime.cgroups import usable_bytes
from runtime.clock import Clock
from volume.limits import GIB, MIB

Programs = TypeVar("Programs")
Alone = Callable[[], Awaitable[None]]
"""Returns when no older writer can answer clients any more."""


class EngineError(Exception):
    """The engine cannot do what it was asked to do. The message tells the user what to change."""


class EngineKilled(EngineError):
    """The engine was killed while it started, for example because its lease ended on a busy machine. Start it again."""


class NotYet(EngineError):
    """A reader cannot start on this view of the volume, but on a later one."""


class EngineExit(NamedTuple):
    """Why no process of the engine runs any more."""

    status: int
    """Exit status; 128 + N if signal N ended the engine."""
    reason: str


class DisabledLink(NamedTuple):
    """A link to another server, or a scheduled job, that a clone, restore, backtrack or promotion has disabled."""

    kind: str
    """For example "subscription"."""
    name: str
    database: str = ""
    advice: str = ""
    """Whole sentences that say how to enable it again, unless `statement` is all that it takes."""
    statement: str = ""
    """SQL that enables it again, in `database`."""


class Activity(NamedTuple):
    """What `status` shows about an engine."""

    connections: int
    redo_bytes: int
    """The log that the next start must repeat after a crash."""
    lag_bytes: int = 0
    """Of a reader: the writer's log that the reader has not repeated yet."""
    lag_s: float = 0.0
    """Of a reader: the age of the last commit that it has repeated; 0 if the writer has no newer one."""
    history: int = 0
    """Of a writer: a number that must be higher after each backtrack. For PostgreSQL it is the WAL timeline."""
    position: int = 0
    """Of a writer: the end of its durable log."""
    login: Login = Login()
    refuses_readers: str = ""
    """Of a writer: the setting that lets no reader follow."""
    stale_indexes: tuple[StaleIndex, ...] = ()
    silent_s: float = 0.0
    """Of a reader: for how long it has received nothing from the writer."""
    silence_reason: str = ""
    """Of a reader that receives nothing: the last error in its log."""
    trouble: str = ""
    """Of a reader: why it will never follow the writer again."""
    transactions: int = 0
    """Grows with each transaction, from any starting point."""
    received_bytes: int = 0
    """Of a reader or a follower: grows with the log that it receives, from any starting point."""
    busy_with: str = ""
    """What a pause would interrupt, besides `connections`."""
    disabled: tuple[DisabledLink, ...] = ()
    """Of a writer. The list does not change when a user enables something again."""
    conflict_disconnects: int = 0
    """The client sessions that the instance has disconnected in this run, because they held up replication."""
    sessions: int = 0
    """Of a reader: grows with each session of a client, from any starting point."""
    forbids_skipping: bool = False
    """A writer's commits may wait for a reader, or a reader's replay is delayed on purpose. See load_skipping.py."""


class Upstream(NamedTuple):
    """What a reader's engine knows about the writer's engine."""

    address: str
    login: Login = Login()
    position: int = 0


class DesiredParameters(NamedTuple):
    """The cluster's options, and what an engine must know about its cluster to apply them."""

    options: ClusterParameters = NO_OPTIONS
    own: str = ""
    """The name of this instance."""
    writer: str = ""
    siblings: tuple[Sibling, ...] = ()
    reached_at: tuple[str, ...] = ()
    """HOST:PORT of the cluster's endpoints and instances."""
    makes_accounts: bool = False
    """Else they arrive with the writer's log."""
    awaits_accounts: bool = True
    """False in a following region: it has the accounts of the primary, whatever its own options say."""


class AppliedParameters(NamedTuple):
    """Clients can rely on the options of this version, but for those named here."""

    version: int = 0
    needs_restart: tuple[str, ...] = ()
    problem: str = ""


@dataclass(frozen=True, slots=True)
class EngineEnvironment:
    """Where an engine runs."""

    volume: Path
    """The folder where the volume is mounted. Only the engine uses it."""
    read: Callable[[str], Awaitable[bytes | None]]
    """The content of a file, by its path on the volume; None if there is no such file. The instance must not open the
    volume's files: it would wait for its own answer."""
    copy_in: Callable[[Path, str], Awaitable[None]]
    """Copy a local folder to the volume, under this name."""
    make_durable: Callable[[], Awaitable[None]]
    """Returns once everything that was written to the volume is durable."""
    local: Path
    """A folder on local disk, for the log, the socket and temporary files. It may be lost."""
    lease: LeaseFile
    addresses: tuple[str, ...]
    """IP addresses to listen on."""
    port: int
    owner: Owner
    password: str = ""
    """The first password of the engine's user. Instances on other machines use it, too."""
    locale: str = ""
    """How a new database sorts text; empty for the engine's default."""
    device: int = -1
    """The open /dev/fuse of the volume's mount; -1 if the volume is a folder on disk."""
    abort_mount: Callable[[], None] = lambda: None
    """Let all requests that wait for the mount fail, as soon as the kernel has killed the engine."""
    key_file: Path | None = None
    """The key pair that signs IAM tokens."""
    people: AccessClient | None = None
    """Their key pairs sign IAM tokens, too."""
    identity: Identity | None = None
    """Without it, the engine signs its certificate itself."""
    scratch: Path | None = None
    """An encrypted folder for all temporary files, instead of one in `local`. The instance must not look into it."""
    keeps_password: bool = False
    """A writer gives `password` to the user at each start. The database may come from loopback, or from a backup."""
    memory_bytes: int = field(default_factory=usable_bytes)
    """The engine sizes its buffers by this."""


def buffer_mib(memory_bytes: int) -> int:
    """An engine's buffers take an eighth of the memory. Its makers advise more, but a machine may run several instances."""
    return min(max(memory_bytes // 8, 128 * MIB), 8 * GIB) // MIB


class GatewaySupport(Protocol):
    """Lookups that a gateway cannot make with a client's own privileges. All methods may raise EngineError."""

    async def inspect_session(self, id: int, *, only_transaction: bool) -> SessionDetails:
        """Return the state of the client session with this connection id, or only that of its transaction."""

    async def token_verifier(self) -> str:
        """Return the password verifier that marks an account as one that authenticates with IAM tokens."""

    async def admit_token(self, user: str, token: str) -> str:
        """Check an IAM token. Return the password with which the gateway logs the user in; empty if it is refused."""


@runtime_checkable
class HasGatewaySupport(Protocol):
    """An engine whose gateway needs the instance to inspect sessions and to check IAM tokens."""

    @property
    def gateway_support(self) -> GatewaySupport: ...


@runtime_checkable
class ReportsIdleness(Protocol):
    """An engine that can tell without a query that it has no clients."""

    def is_still_idle(self) -> bool:
        """True only if the last `activity` has found no clients and no workers, and none has started since."""


class LogShipping(Protocol):
    """The engine's log between regions. cluster/regions.py explains the words. All methods may raise EngineError."""

    # Before the server starts

    async def mark(self) -> str:
        """The volume's mark; empty if it has none."""

    async def set_mark(self, mark: str, *, parts: bool, loses_commits: bool = False) -> None:
        """`parts`: the region becomes the primary, so `progress` must tell the parting, the same one after each crash.

        `loses_commits`: it may lack the last commits of the former primary.
        """

    async def can_follow(self, partings: Sequence[str]) -> bool:
        """False if the volume has log beyond one of the partings, or if only an earlier moment of it can follow."""

    async def final_position(self) -> str:
        """The end of the log if the last server has ended cleanly; else empty."""

    async def hold_commits(self, regions: Sequence[str]) -> None:
        """Let each commit wait until one of these regions has it, if any are named. Also works while the server runs."""

    # While the server runs

    async def keep_log(self, positions: Mapping[str, str]) -> None:
        """Keep the log that these regions would need to follow this one. An unknown position is empty."""

    async def progress(self, awaits: str) -> Progress:
        """`awaits`: the position for `reached`, or empty."""

    async def is_delivered(self, position: str) -> bool:
        """Has any follower stored the log up to here?"""


class Engine(Protocol):
    """One run of a server. A writer calls initialise, take_over, start and ready; a reader calls start_reader and ready."""

    ended: asyncio.Future[EngineExit]
    """Done once every process of the server has ended. A process that waits for the volume's mount ends only after the
    mount has answered or was closed."""

    @property
    def shipping(self) -> LogShipping: ...

    async def prepare(self, desired: DesiredParameters) -> None:
        """First of all: the options that the server starts with. `EngineKind.check_settings` has passed their settings."""

    async def apply(self, desired: DesiredParameters) -> AppliedParameters:
        """Once the server is ready. Raises NotYet or another EngineError: then call it again."""

    async def initialise(self) -> None:
        """Create the database if the volume is empty. After an interruption, call it again."""

    async def take_over(self, owner: int, histories_used: int, alone: Alone) -> None:
        """If the volume is a copy, and no server of this cluster has run on it yet, make the database this cluster's own.
        start() and ready() complete that. After an interruption, call this again.

        `owner`, `histories_used`: see cluster/engine.py. `alone`: awaited before anything is changed.
        """

    async def start(self, alone: Alone) -> None:
        """Start the server. It may recover at once; it lets clients in only after `alone` has returned."""

    async def start_reader(self, writer: Upstream, name: str) -> None:
        """Start on a view of the writer's volume, as a server that repeats the writer's log and answers reads.

        `name`: the name of this reader at the writer. Raises NotYet if a reader cannot start on this view.
        """

    async def start_secondary(self, primary: Upstream, region: str) -> None:
        """Start on the volume of this region, as a server that durably repeats the primary's log, answers reads, and lets
        readers follow. It gets ready even if the primary is away. A later `start` on this volume accepts writes."""

    async def follow(self, writer: Upstream, name: str) -> None:
        """Take note of the writer's news. If the writer is another one, repeat its log from now on."""

    async def announce(self) -> None:
        """This reader is about to be killed, to start again as the writer. Tell that to drivers which look for the writer."""

    async def ready(self) -> None:
        """Return once clients are served on every address. Raises EngineError if the server ends before, or refuses its
        instance."""

    async def activity(self) -> Activity:
        """Raises EngineError if the server does not answer."""

    async def checkpoint(self) -> None:
        """Write a checkpoint, so that the next start has little log to repeat."""

    async def start_files(self) -> dict[str, bytes]:
        """What another instance needs to try these settings (`EngineKind.try_start`). Empty if the volume holds no settings: then
        a planned failover does not wait for this server's clean end, either."""

    async def stop(self, *, within_s: float) -> None:
        """End the server cleanly. If that takes longer, kill it."""

    async def dismiss(self, *, within_s: float) -> None:
        """End every session with a message to the client, then kill the server. Nothing that it would write is needed."""

    def kill(self) -> None:
        """Kill every process of the server. Returns at once; `ended` is done when they have ended."""


@runtime_checkable
class AdmitsGateways(Protocol):
    """An engine whose gateway checks passwords itself."""

    async def login_rules(self, user: str) -> LoginRules:
        """Raises EngineError."""


@runtime_checkable
class UpgradesData(Protocol):
    """An engine that upgrades the data of an older version when it starts."""

    async def pending_upgrade(
        self, owner: int, histories_used: int, *, follows: bool
    ) -> EngineUpgrade | None:
        """Call this before any server runs on the volume. Raises EngineError if the data is of a newer version."""

    async def note_upgrade(self, upgrade: EngineUpgrade) -> None:
        """Record on the volume that the upgrade begins. From then on it needs no further snapshot."""


@runtime_checkable
class ChecksTables(Protocol):
    """An engine whose cluster can become a writer group."""

    async def incompatible_tables(self) -> list[str]:
        """The tables that a writer group could not change, each with the reason. Raises EngineError."""


class GroupView(NamedTuple):
    """A writer group, as one member's engine sees it."""

    state: MemberState
    sees: tuple[str, ...] = ()
    """The members that are in the group now, even if they do not answer."""
    reachable: int = 0
    """How many of them answer."""
    queued: int = 0
    """Transactions of other members that are not applied yet."""
    conflicts: int = 0
    """Commits of this run that have lost against another member."""


class MemberEngine(Engine, Protocol):
    """One of several writers (cluster/writer_group.py). It starts read-only. All methods may raise EngineError."""

    async def position(self) -> tuple[str, int]:
        """The transactions that the volume has, and their number."""

    async def found(self, positions: Mapping[str, str]) -> None:
        """Fetch these transactions from the members that have them, and then begin the group."""

    async def join(self) -> None:
        """Enter the group. The engine then fetches what it has missed."""

    async def view(self) -> GroupView:
        """Raises EngineError once the engine is out of the group."""

    async def allow_writes(self, allowed: bool) -> None:
        """Only for an engine that is online."""

    async def catch_up(self) -> None:
        """Return once all that any member has acknowledged so far is durable here."""


class EngineKind(NamedTuple, Generic[Programs]):
    """A kind of engine. The functions get the user's settings as a mapping, and raise EngineError."""

    name: str
    files: FileNames
    find_programs: Callable[[Path | None], Programs]
    """In the folder that the user has named, else those that come with Sixfold."""
    check_settings: Callable[[Programs, Mapping[str, str]], None]
    try_start: Callable[[Programs, Mapping[str, str], Mapping[str, bytes], Path], Awaitable[None]] | None
    """Prove in a local folder that a writer would start with these `start_files`. None if there are no such files."""
    new: Callable[[EngineEnvironment, Programs, Mapping[str, str], Clock], Engine]
    new_member: (
        Callable[[EngineEnvironment, Programs, Mapping[str, str], Clock, GroupAssignment, str], MemberEngine]
        | None
    ) = None
    """The last argument is the member's name. None if the engine has only one writer."""
