"""Starts the processes of a data directory, and waits until they are ready."""

import time
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from cluster.processes import DesiredState
from launcher import pids
from launcher.command_lines import command_line, machine_command_line
from launcher.conflict_files import ConflictFiles
from launcher.data_directory import CONTROL_LOCK, DataDirectory, DeploymentSpec, Stage
from launcher.etcd_files import EtcdFiles
from proto import status_pb2 as pb
from runtime.aws_signature import KEY_FILE, ensure_access_key
from sixfold.control_client import ControlClient
from sixfold.display.output import console
from sixfold.display.region_status import is_secondary
from sixfold.engines import CLIENTS
from sixfold.errors import CommandFailed
from sixfold.local import machine_up
from sixfold.local.readiness import (
    StartDeadline,
    did_not_start,
    problem_of,
    status_or_none,
    until_others_serve,
)
from sixfold.local.rollback import OptionRollback
from sixfold.local.settings import (
    Settings,
    changes,
    check_api,
    check_engines,
    check_ports,
    engine_for,
    is_taken,
    new_spec,
    newer_mysql,
    prepare,
)
from sixfold.local.stop import kill_moved, running, stop
from sixfold.multi_writer import check_tables, writers_of
from sixfold.options import check_no_conflict, control_address

READY_S_MAX: Final = 180.0
SQL_CONNECT_S_MAX: Final = 2


class StartResult(NamedTuple):
    """The outcome of starting a deployment."""

    is_new: bool
    """False if the deployment was already running."""
    missing: str = ""
    """Why this machine, one of several, is not ready, as a message for the user.

    Its processes keep running.
    """


def check_exists(folder: DataDirectory) -> None:
    """Raise CommandFailed if a start would create a deployment, or an empty database in one that has lost its metadata."""
    missing = folder.spec_file
    if folder.exists():
        machine, missing = folder.load().machine, folder.data_dir("control") / "metadata.db"
        if missing.exists() or (
            machine and (not machine.is_first or EtcdFiles(folder.path).is_authoritative())
        ):
            return
    raise CommandFailed(
        f"{missing} is missing, and --existing creates no deployment. Check that the disk is mounted. If the data is"
        " lost, run `sixfold status` on another machine of the deployment and follow its advice, or restore a backup"
    )


def start(folder: DataDirectory, settings: Settings) -> StartResult:
    return _start_alone(folder, settings, _wait_until_ready)


def start_processes(folder: DataDirectory, settings: Settings) -> None:
    """Start the deployment, and return once the control plane responds. A restore needs no more, and `main`
    may be missing or lost.
    """
    if _already_runs(folder) and not changes(folder.load(), settings):
        settings = Settings()
    _start_alone(folder, settings, _wait_for_control)


_Wait = Callable[[DataDirectory, pids.Child | None], str | None]
"""A function that waits for startup. It may return what is still missing."""


def _start_alone(folder: DataDirectory, settings: Settings, wait: _Wait) -> StartResult:
    try:
        with (
            folder.lock("up.lock", wait=False),
            # The supervisor must remain able to restart a control plane that this command only waits for.
            nullcontext() if _already_runs(folder) else folder.lock(CONTROL_LOCK),
        ):
            return _start(folder, settings, wait)
    except BlockingIOError as error:
        raise CommandFailed(f"another `sixfold up` is starting the deployment in {folder.path}") from error
    except OSError as error:
        raise CommandFailed(f"cannot start a deployment in {folder.path}: {error}") from error


def _start(folder: DataDirectory, settings: Settings, wait: _Wait) -> StartResult:
    engine_for(folder, settings)  # checked first, because `sixfold down` would not help with another engine
    before = folder.load() if folder.exists() else new_spec(engine_for(folder, settings), settings)
    check_no_conflict(folder)
    machine_up.check_machine(before, settings)
    founds = settings.listen is not None and not before.machine
    if (founds or before.machine) and wait is _wait_until_ready:
        wait = partial(machine_up.wait_for_machine, readers=settings.readers)
    if _already_runs(folder) and not founds:
        writers = settings.writers and writers_of(before)
        same = Settings(readers=settings.readers, engine=settings.engine, writers=writers)
        if changes(before, replace(settings, readers=0)) if before.machine else settings != same:
            raise CommandFailed(
                "the deployment is already running: to change its settings, run `sixfold down` first"
            )
        return StartResult(False, wait(folder, None) or "")
    check_engines(folder, settings)
    check_api(folder, settings)
    new_mysql = newer_mysql(folder, settings)
    if folder.exists() and not before.is_group and (settings.writers or 1) > 1:
        if new_mysql:
            raise CommandFailed(
                "Neither step can be undone, so take them one by one: --mysql, then --writers."
            )
        _check_tables_with_one_writer(folder, settings)
    if founds:
        machine_up.prepare_bootstrap(folder, before, settings)
    if founds and not folder.exists():
        ConflictFiles(folder).mark_provisional()
    elif not (founds or before.machine):
        ConflictFiles(folder).mark_established()
    if new_mysql:
        console.out(
            f"Each MySQL cluster takes a snapshot and upgrades its data to {new_mysql} when it next starts."
            " Older binaries cannot open the upgraded data."
        )
    rollback = OptionRollback(folder, settings, upgrades_mysql=bool(new_mysql))
    with rollback.on_failure():
        missing = _launch(folder, settings, wait, rollback, founds=founds)
        if missing and rollback.has_changes and machine_up.has_broken_process(folder):
            raise CommandFailed(missing)
    return StartResult(True, missing)


def _check_tables_with_one_writer(folder: DataDirectory, settings: Settings) -> None:
    """Start the deployment, ask MySQL about its tables, and stop it again. Raises CommandFailed."""

    def wait_and_check(folder: DataDirectory, control: pids.Child | None) -> None:
        _wait_until_ready(folder, control)
        with ControlClient(control_address(folder.path)) as client:
            check_tables(client)

    console.out(
        "Starting with one writer to check the tables. A multi-writer cluster cannot go back to one writer."
    )
    settings = replace(settings, writers=None, readers=0)
    rollback = OptionRollback(folder, settings)
    with rollback.on_failure():
        _launch(folder, settings, wait_and_check, rollback, founds=False)
        stop(folder, folder.load())
    rollback.undo()


def _launch(
    folder: DataDirectory, settings: Settings, wait: _Wait, rollback: OptionRollback, *, founds: bool
) -> str:
    """Save the settings, start the processes, and wait. Returns what is still missing."""
    spec = prepare(folder, settings)
    folder.ensure_id()
    ensure_access_key(folder.data_dir("api") / KEY_FILE)
    ran_before = running(folder, spec)
    if founds:
        spec = machine_up.found(folder, settings)
    elif not (spec.machine and spec.machine.stage is Stage.FOUNDING):
        check_ports(spec, ran_before)
    words = machine_command_line(folder) if spec.machine else command_line(folder, spec, spec.control)
    control = pids.start(folder, spec.ids[0], words)
    rollback.has_started = True
    try:
        return wait(folder, control) or ""
    except CommandFailed:
        rollback.before_stop()
        if not ran_before:
            stop(folder, spec)
        check_no_conflict(folder)
        raise
    except KeyboardInterrupt:
        stop(folder, spec)
        raise CommandFailed("interrupted; the deployment was stopped") from None


def _already_runs(folder: DataDirectory) -> bool:
    if not folder.exists():
        return False
    kill_moved(folder, folder.load())
    alive = pids.search(folder, folder.load().ids[0])
    if alive is not None and alive.paused and not folder.load().machine:
        raise CommandFailed("the control plane is frozen: resume it with `sixfold resume control`")
    return alive is not None


def _wait_for_control(folder: DataDirectory, control: pids.Child | None) -> None:
    first, give_up_at = folder.load().ids[0], time.monotonic() + READY_S_MAX
    with ControlClient(control_address(folder.path)) as client:
        while status_or_none(client) is None:
            if (control is not None and control.poll() is not None) or time.monotonic() >= give_up_at:
                raise did_not_start(folder, first, "it is not responding")
            client.wait_for_change()


def _check_restored(folder: DataDirectory, found: pb.ClusterStatus) -> None:
    if not found.HasField("volume") and found.restore.state != "preparing":
        why = found.restore.problem or "it was interrupted"
        raise CommandFailed(
            f"{folder.path} has no cluster, because its restore did not finish: {why}. Repeat `sixfold"
            " restore --from`, or delete the directory"
        )


def _wait_until_ready(folder: DataDirectory, control: pids.Child | None) -> None:
    """Wait until all processes are ready and the writer accepts connections. Raises CommandFailed if a
    process does not start.

    `control` is the control plane's process, if it was just started.
    """
    spec = folder.load()
    deadline = StartDeadline(READY_S_MAX)
    with ControlClient(control_address(folder.path)) as client, console.status("starting") as spinner:
        while True:
            if control is not None and control.poll() is not None:
                raise did_not_start(folder, spec.control.id, f"exited with status {control.returncode}")
            problems = {spec.control.id: "starting"}
            if (found := status_or_none(client)) is not None:
                deadline.watch(found.instances)
                if spec.awaits_restore:
                    _check_restored(folder, found)
                CLIENTS[spec.engine].preload()  # this slow import overlaps the start of the other processes
                # The database works without the API server, whose crashes `warnings` reports.
                started = (each for each in found.processes if each.wanted != DesiredState.STOPPED)
                needed = (each for each in started if each.role != "api" or not each.crashes)
                problems = {each.id: problem_of(folder, each, found) for each in needed}
            # a secondary's primary may be unreachable
            may_be_silent = found and (found.idle or is_secondary(found))
            if not any(problems.values()) and not may_be_silent:
                spinner.update("waiting for the database to accept connections")
                problems = {spec.instances[0].id: _sql_problem(spec, found)}
            waits_for = [f"{id} {problem}" for id, problem in problems.items() if problem]
            if not waits_for:
                if control is not None:
                    spinner.update("waiting for the other clusters")
                    until_others_serve(folder, client)
                return
            spinner.update(f"waiting for {', '.join(waits_for)}")
            if deadline.has_passed:
                why = f"not ready after {READY_S_MAX:.0f} s ({', '.join(waits_for)})"
                raise did_not_start(folder, waits_for[0].split()[0], why)
            client.wait_for_change()


def _sql_problem(spec: DeploymentSpec, found: pb.ClusterStatus | None) -> str:
    """Return why the writer does not respond yet, or "" if it does."""
    if found and found.capacity.HasField("pause_after_s"):  # a connection would resume the cluster
        answers = is_taken(spec.endpoint)
    else:
        answers = CLIENTS[spec.engine].answers(spec.endpoint, SQL_CONNECT_S_MAX)
    return "" if answers else f"not responding at {spec.endpoint}"
