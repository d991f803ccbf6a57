"""Opens past states of clusters as temporary clones, for the duration of a command."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from clients.deployment.access import connect
from clients.deployment.control_client import SLOW_S_MAX, ControlClient
from clients.deployment.engines import client_bindir, use_password
from clients.deployment.sql_target import connection_target
from cluster.engine import EngineName, parse_engine_name
from cluster.errors import CommandFailed
from operations.clusters.catch_up import catch_up
from operations.clusters.creation import explaining_early_times
from operations.clusters.temporary_clone import TemporaryClone, temporary_clone
from operations.history.bisection import Commit
from operations.history.engine import UNCOUNTED, HistoryEngine, Inseparable, Server, Transaction, Transactions
from proto.control_pb2 import FindPointReply, FindPointRequest, Moment
from runtime.data_directory import DataDirectory
from volume.errors import QuorumLost, VolumeBusy, no_such_cluster

_FIND_ATTEMPTS: Final = 3


def history_engine(engine: EngineName) -> HistoryEngine:
    """Return the implementation. Each imports its driver, which takes a moment."""
    if engine is EngineName.MYSQL:
        from operations.mysql import history as mysql

        return mysql
    from operations.postgres import history as postgres

    return postgres


class Cut(NamedTuple):
    """A point within the log that one commit of the volume has made durable."""

    log_end: int
    last_kept: Transaction | None
    """None if no earlier transaction is known."""


class State(NamedTuple):
    """A cluster or a snapshot at a point in time. 0 means its newest state."""

    source: str
    time_us: int = 0
    cut: Cut | None = None


class Past:
    """The history of a deployment's clusters that have the engine of `cluster`."""

    def __init__(
        self, client: ControlClient, cluster: str, dir: Path, control: str | None, database: str | None
    ):
        self.client, self.dir, self.control, self._database = client, dir, control, database
        self._clusters = client.clusters()
        self._engine_name = self._engine_of(cluster)
        self.engine: HistoryEngine = history_engine(parse_engine_name(self._engine_name))

    def _engine_of(self, source: str) -> str:
        for each in self._clusters:
            if each.volume.name == source:
                return parse_engine_name(each.volume.engine)
        raise CommandFailed(no_such_cluster(source))

    def earliest_us(self, cluster: str) -> int:
        """Return the earliest restorable time, or 0 if it is not known yet."""
        volumes = (each.volume for each in self._clusters if cluster in (each.volume.name, each.past_of))
        return (
            min((each.readable_since_s for each in volumes if each.readable_since_s), default=0) * 1_000_000
        )

    def commit_at(self, state: State, lsn_max: int = 0) -> Commit:
        """Return the last commit of that state, without creating a clone."""
        request = FindPointRequest(volume=state.source, at=Moment(time_us=state.time_us, lsn=lsn_max))
        with explaining_early_times(self.client, state.source):
            for attempt in range(1, _FIND_ATTEMPTS + 1):
                try:
                    landed = self.client.ask(request, FindPointReply, SLOW_S_MAX).landed
                    break
                except (VolumeBusy, QuorumLost):  # the control plane has already waited for some seconds
                    if attempt == _FIND_ATTEMPTS:
                        raise
        return Commit(landed.lsn, landed.time_us)

    def now_us(self, cluster: str) -> int:
        """Return a time that includes all commits so far, even if this machine's clock is behind."""
        catch_up(self.client, cluster)
        return self.commit_at(State(cluster)).time_us

    @contextmanager
    def opened(self, *states: State) -> Iterator[list[Server]]:
        """Yield a running temporary clone of each state. Raises Inseparable if one does not end at its cut."""
        with self._started(states) as clones:
            for state, clone in zip(states, clones, strict=True):
                if state.cut:
                    self._check_cut(clone, state.cut)
                with suppress(self.engine.ERROR):  # only their locks matter, which would never be released
                    self.engine.roll_back_prepared(clone)
            yield clones

    def _check_cut(self, clone: Server, cut: Cut) -> None:
        """Raise Inseparable unless the clone's log ends at the cut."""
        log = self.engine.read_log(clone, cut.last_kept.position if cut.last_kept else 0).transactions
        if log != [cut.last_kept] if cut.last_kept else any(each.position >= cut.log_end for each in log):
            raise Inseparable("a temporary clone did not stop between two transactions of one flush")

    @contextmanager
    def _started(self, states: Sequence[State]) -> Iterator[list[Server]]:
        """Start all clones at the same time."""
        for each in states:
            if self._engine_of(each.source) != self._engine_name:
                raise CommandFailed(f"cannot compare {each.source} with a cluster of another engine")
            if not each.time_us:
                catch_up(self.client, each.source)
        with ExitStack() as stack:
            clones = []
            for source, time_us, cut in states:
                log_end = cut.log_end if cut else 0
                clone = temporary_clone(self.client, source, time_us, keeps_wal=True, log_end=log_end)
                clones.append(stack.enter_context(clone))
            yield list(map(self._server_of, clones))

    def transactions_between(self, old: Server, new: Server) -> Transactions:
        """Count the transactions between two results of `opened`. A backtrack reverses an unknown number."""
        return self.engine.transactions_between(old, new) if old.time_us <= new.time_us else UNCOUNTED

    def _server_of(self, clone: TemporaryClone) -> Server:
        status = clone.wait(self.client, self.dir)
        # Only PostgreSQL's client programs are needed.
        downloads = self._engine_name == EngineName.POSTGRES
        bindir = client_bindir(DataDirectory(self.dir), status, downloads=downloads)
        return self.writer_of(clone.name)._replace(bindir=bindir, time_us=clone.time_us)

    def writer_of(self, cluster: str) -> Server:
        data_dir = DataDirectory(self.dir)
        engine, address, login = connection_target(data_dir, self.control, cluster, None, reader=False)
        login = login._replace(database=self._database or login.database)
        return Server(engine, address, login, only_database=bool(self._database))


@contextmanager
def open_past(cluster: str, dir: Path, control: str | None, database: str | None) -> Iterator[Past]:
    """Yield the history, and turn the driver's errors into CommandFailed."""
    if control is None:
        use_password(DataDirectory(dir))
    with connect(dir, control) as client:
        past = Past(client, cluster, dir, control, database)
        try:
            yield past
        except Inseparable as error:
            raise CommandFailed(
                f"cannot isolate that transaction: {error}. Choose a span with --at and --to instead"
            ) from error
        except past.engine.ERROR as error:
            raise CommandFailed(failure_text(past.engine, error)) from error


def failure_text(engine: HistoryEngine, error: Exception) -> str:
    """Describe a driver's error. Of a lost connection, drivers say only "the server"."""
    if not engine.is_disconnect(error):
        return engine.error_text(error)
    reason = engine.error_text(error).partition("\n")[0].rstrip(".")
    return (
        f"lost the connection to the writer or to a temporary clone: {reason}. Check `sixfold status`, and repeat"
        " the command"
    )
