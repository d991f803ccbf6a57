"""Waits until a new process or writer is ready, and shows the reason if it fails."""

import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Final

from clients.deployment.control_client import ControlClient
from clients.deployment.log_reading import log_decrypter
from clients.reporting import activity, command, remark, say
from cluster.errors import CommandFailed, Interrupted
from cluster.instance_state import DOWNLOADING_TEXT, InstanceState, state_of
from cluster.processes import DesiredState
from cluster.states import ProcessState
from proto import status_pb2 as pb
from proto.capacity_pb2 import WakeRequest
from proto.status_pb2 import ClusterStatus
from runtime.data_directory import DataDirectory
from volume.errors import NotAllowed, NotTrusted, VolumeError
from volume.ids import MAIN_VOLUME

READY_S_MAX: Final = 60.0
OTHERS_S_MAX: Final = 30.0
POLL_S: Final = 0.25
SILENCE_S_MAX: Final = 10.0
"""How long a control plane that has responded before may be unreachable, because it may be restarting."""

CRASHES_MAX: Final = 3
"""A process that crashes this many times in a row counts as failed."""

LOG_LINES_SHOWN: Final = 8


_EXTENDED_S_MAX: Final = 600.0
"""Progress extends a start only for this long, because an engine that fails again and again also writes."""


class StillStarting(CommandFailed):
    """A command has stopped waiting for a process that has not failed."""


class StartDeadline:
    """A deadline for starting instances. It is suspended while an instance downloads its engine, or while
    the engine upgrades its data, which may take hours, or shuts down. It restarts when a starting writer has
    read or written its volume.
    """

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._at_s = time.monotonic() + seconds
        self._announced: set[str] = set()
        self._began_s = time.monotonic()
        self._work_done: dict[str, tuple[int, int]] = {}

    def watch(self, instances: Iterable[pb.Instance]) -> None:
        """Announce each download and upgrade once, and reset the deadline while one runs."""
        for each in instances:
            if each.report.shuts_down or self._has_advanced(each):
                self._at_s = time.monotonic() + self._seconds
            if state_of(each.report) is InstanceState.DOWNLOADING:
                self._at_s = time.monotonic() + self._seconds
                if each.state not in self._announced:
                    self._announced.add(each.state)
                    remark(f"{each.id} is downloading {each.state.removeprefix(DOWNLOADING_TEXT)}.")
            if not each.report.HasField("upgrade"):
                continue
            self._at_s, upgrade = time.monotonic() + self._seconds, each.report.upgrade
            if each.id not in self._announced:
                self._announced.add(each.id)
                kept = (
                    f" The snapshot {upgrade.snapshot} keeps the earlier state." if upgrade.snapshot else ""
                )
                remark(
                    f"{each.id} is upgrading its data from version {upgrade.from_version} to {upgrade.to_version}.{kept}"
                )

    def _has_advanced(self, instance: pb.Instance) -> bool:
        report = instance.report
        if report.serves or not report.epoch or time.monotonic() - self._began_s > _EXTENDED_S_MAX:
            return False
        before, self._work_done[instance.id] = (
            self._work_done.get(instance.id),
            (report.vdl, report.cache_bytes),
        )
        return before not in (None, self._work_done[instance.id])

    @property
    def has_passed(self) -> bool:
        return time.monotonic() >= self._at_s


def status_with_retry(control: ControlClient, cluster: str = MAIN_VOLUME) -> pb.ClusterStatus:
    """Return the status, retrying while the control plane is briefly unreachable."""
    give_up_at = time.monotonic() + SILENCE_S_MAX
    while True:
        try:
            return control.status(cluster)
        except (NotTrusted, NotAllowed):
            raise
        except VolumeError:
            if time.monotonic() > give_up_at:
                raise Interrupted("the control plane stopped responding: see `sixfold status`") from None
            time.sleep(POLL_S)


def status_or_none(client: ControlClient) -> pb.ClusterStatus | None:
    try:
        return client.status()
    except NotAllowed:
        raise
    except VolumeError:
        return None


def wait_until_ready(
    folder: DataDirectory, id: str, control: ControlClient, cluster: str = MAIN_VOLUME
) -> pb.ClusterStatus:
    """Return the status once a new process is ready. Raises CommandFailed if it does not start."""
    deadline = StartDeadline(READY_S_MAX)
    with activity(f"waiting for {id}") as show:
        while True:
            found = status_with_retry(control, cluster)
            process = next((each for each in found.processes if each.id == id), None)
            problem = problem_of(folder, process, found) if process else "not started yet"
            if not problem:
                return found
            deadline.watch(found.instances)
            show(f"waiting for {id}: {problem}")
            if deadline.has_passed:
                if process is None or not process.pid or process.crashes:
                    raise did_not_start(folder, id, problem)
                how = command("status", dir=folder.path, cluster=cluster)
                raise StillStarting(f"{id} is not ready yet ({problem}). It continues to start: see `{how}`")
            control.wait_for_change()


def wait_for_other_clusters(folder: DataDirectory, control: ControlClient) -> None:
    """Wait for the writers of the clusters other than `main`. One that fails is reported, but is not an
    error.
    """
    deadline = StartDeadline(OTHERS_S_MAX)
    started = (each for each in folder.load().instances if each.wanted is not DesiredState.STOPPED)
    for cluster in sorted({each.cluster for each in started} - {MAIN_VOLUME}):
        while not any(map(_is_settled, instances := _instances(control, cluster))):
            deadline.watch(instances)
            if deadline.has_passed:
                how = command("status", dir=folder.path, cluster=cluster)
                say(f"{cluster} is not available yet: see `{how}`")
                break
            control.wait_for_change()


def _is_settled(instance: pb.Instance) -> bool:
    return instance.state == InstanceState.PAUSED or (
        instance.report.serves and instance.report.role == "writer"
    )


def _instances(control: ControlClient, cluster: str) -> Sequence[pb.Instance]:
    try:
        return control.status(cluster).instances
    except VolumeError:
        return []


def is_paused_or_resuming(status: pb.ClusterStatus, *, with_readers: bool = False) -> bool:
    """Return whether a command must `resume_and_wait`. Another client may have resumed the cluster just now."""
    is_recent = time.time() - status.capacity.woken_s < OTHERS_S_MAX
    return status.paused or (is_recent and not _all_serve(status, with_readers=with_readers))


def _all_serve(status: pb.ClusterStatus, *, with_readers: bool) -> bool:
    needed = (each.report for each in status.instances if with_readers or each.id == status.writer)
    return all(each.serves or each.stands_by for each in needed)


def resume_and_wait(
    control: ControlClient, cluster: str, who: str, *, with_readers: bool = False
) -> pb.ClusterStatus:
    """Resume a paused cluster, and return its status once the writer serves or the deadline passes."""
    deadline = StartDeadline(OTHERS_S_MAX)
    while True:
        control.change(WakeRequest(cluster=cluster, who=who))
        found = status_with_retry(control, cluster)
        deadline.watch(found.instances)
        if _all_serve(found, with_readers=with_readers):
            return found
        if deadline.has_passed:
            for each in found.instances:
                if each.state != InstanceState.OK:
                    remark(f"Warning: {each.id} has not resumed yet: {each.state}.")
            return found
        control.wait_for_change()


def wait_for_writer(control: ControlClient, term: int, cluster: str) -> str:
    """Wait until the writer of this term, or of a later one, serves clients, and return its name."""
    deadline = StartDeadline(READY_S_MAX)
    while True:
        newest = control.writers(cluster)[0]
        if newest.term >= term and newest.served_at_s is not None:
            return newest.writer
        deadline.watch(_instances(control, cluster))
        if deadline.has_passed or newest.term >= term + CRASHES_MAX:
            reasons = (
                f"{each.id}: {each.failure or each.state}"
                for each in status_with_retry(control, cluster).instances
            )
            raise CommandFailed(f"no writer is accepting connections. {'; '.join(reasons)}")
        control.wait_for_change()


def problem_of(folder: DataDirectory, process: pb.Process, found: pb.ClusterStatus) -> str:
    """Return why a process is not ready, or "" if it is. Raises CommandFailed if it is in a crash loop."""
    problem = readiness_problem(process, found)
    if problem and process.crashes >= CRASHES_MAX:
        failures = (each.failure for each in found.instances if each.id == process.id)
        raise did_not_start(folder, process.id, next(failures, "") or process.last_exit or problem)
    return problem


def readiness_problem(process: pb.Process, found: pb.ClusterStatus) -> str:
    """Return why a process is not ready, or "" if it is."""
    if process.role == "instance" and found.paused:
        return ""
    if process.state != ProcessState.RUNNING:
        return process.state
    if process.role != "instance" or is_halted(found):
        return ""
    if (instance := next((each for each in found.instances if each.id == process.id), None)) is None:
        return InstanceState.UNKNOWN
    waits_for_user = state_of(instance.report) is InstanceState.MISMATCH
    is_ready = instance.state == InstanceState.OK or instance.report.stands_by or waits_for_user
    return "" if is_ready else instance.state


def did_not_start(folder: DataDirectory, id: str, why: str) -> CommandFailed:
    """Show the last lines that the process has written. Returns the error to raise."""
    for line in last_lines(folder, id.partition("@")[0]):
        say(f"  {line}")
    return CommandFailed(f"{id} did not start: {why}")


def last_lines(folder: DataDirectory, id: str) -> list[str]:
    """The last lines of a process's log, then of its stderr."""
    lines: list[str] = []
    decrypt = log_decrypter(folder, lines.append)
    for path in (folder.log_file(id), folder.stderr_file(id)):
        found = _tail(path, decrypt)
        lines += [f"{path}:", *(f"  {line}" for line in found)] if found else []
    return lines


def _tail(path: Path, decrypt: Callable[[bytes], bytes]) -> list[str]:
    try:
        with path.open("rb") as file:
            file.seek(max(0, path.stat().st_size - 64 * 1024))
            return decrypt(file.read()).decode("utf-8", "replace").splitlines()[-LOG_LINES_SHOWN:]
    except OSError:
        return []


def is_secondary(status: ClusterStatus) -> bool:
    return status.regions.own != status.regions.primary


def is_halted(status: ClusterStatus) -> bool:
    """Return whether a secondary region's instances may be waiting for an operator, or for a promoted region
    that does not serve yet.
    """
    regions = status.regions
    return is_secondary(status) and bool(
        regions.trouble or (regions.primary_terms[-1].cut_s and not regions.primary_terms[-1].begun)
    )
