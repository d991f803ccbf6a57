"""Stops a local deployment, through its control plane if that responds, else process by
process.
"""

import os
import subprocess
import time
from collections.abc import Collection, Sequence
from pathlib import Path
from signal import SIGKILL
from typing import Final

from clients.deployment.access import connect
from cluster.deployment_spec import DeploymentSpec
from cluster.errors import CommandFailed
from proto.control_pb2 import ShutdownReply, ShutdownRequest
from runtime import pids
from runtime.data_directory import DataDirectory
from runtime.files.shutdown_files import ShutdownFiles
from runtime.loops import poll_until_blocking
from sixfold.display.output import print_warnings
from sixfold.display.progress import ProgressLine
from volume.errors import NotAllowed, VolumeError

STOP_S_MAX: Final = 10.0
"""The grace period between SIGTERM, or the last heartbeat of a shutdown, and SIGKILL."""

KILL_S_MAX: Final = 3.0
POLL_S: Final = 0.02
_ROUNDS_MAX: Final = 3


def running(folder: DataDirectory, spec: DeploymentSpec) -> list[str]:
    """The processes that are alive, in the order of cluster.json."""
    return list(pids.search_all(folder, spec.ids))


def stop(folder: DataDirectory, spec: DeploymentSpec) -> list[str]:
    """Stop all processes, and wait until they have exited. Raises CommandFailed if one does not exit.

    It prints and returns a warning for each shutdown that was not clean or complete.
    """
    earlier, warnings = _warnings(folder, spec), list[str]()
    kill_moved(folder, spec)
    alive = pids.search_all(folder, spec.ids)
    control = alive.get(spec.first_process)
    if control is not None and not control.paused and not spec.machine:
        try:
            with connect(folder.path) as client:
                warnings += client.ask_with_shutdown(ShutdownRequest(), ShutdownReply).warnings
        except NotAllowed:
            raise
        except VolumeError:
            pass  # the control plane hangs, or is already shutting down
    # The agent goes first, because it would restart the others. It stops them in order, unless it hangs or is
    # dead. On loopback the control plane restarts the agent, so this may take several rounds.
    for _ in range(_ROUNDS_MAX):
        _terminate(folder, [spec.agent], 3 * STOP_S_MAX, [process.id for process in spec.instances])
        spec = folder.load()
        _terminate(folder, [] if spec.machine else [spec.control.id])
        instances = [process.id for process in spec.instances]
        _terminate(folder, instances, instances=instances)
        _terminate(folder, spec.ids)
        if not running(folder, spec):
            break
    _wait_for_exit(alive.values())
    warnings += [text for _, text in sorted(_warnings(folder, spec) - earlier) if text not in warnings]
    print_warnings(warnings)
    left = running(folder, spec)
    if left:
        raise CommandFailed(f"still running after SIGKILL: {', '.join(left)}")
    for process in spec.instances:
        _unmount(folder.data_dir(process.id))
    return warnings


def _warnings(folder: DataDirectory, spec: DeploymentSpec) -> set[tuple[float, str]]:
    return {each for id in spec.ids for each in ShutdownFiles(folder.data_dir(id)).warnings()}


def kill(folder: DataDirectory, ids: Sequence[str]) -> None:
    """Kill these processes, one after the other."""
    for id in ids:
        if alive := pids.search(folder, id):
            pids.send(alive.pid, SIGKILL)
            _wait_for_exit([alive])


def kill_moved(folder: DataDirectory, spec: DeploymentSpec) -> None:
    """Kill the processes that started before the data directory was moved. Without their files, they cannot
    shut down cleanly.
    """
    alive = pids.search_all(folder, spec.ids)
    kill(folder, [id for id, each in alive.items() if pids.has_moved(folder, id, each.pid)])


def _wait_for_exit(processes: Collection[pids.LiveProcess]) -> None:
    """Wait by pid: an exiting process loses its command line before it releases its ports and locks."""
    poll_until_blocking(lambda: all(pids.has_exited(each.pid) for each in processes), POLL_S, KILL_S_MAX)


def _unmount(instance: Path) -> None:
    """Remove the mount that a killed instance has left, which would prevent deleting the directory."""
    for line in os.fsdecode(Path("/proc/self/mounts").read_bytes()).splitlines():
        where = Path(line.split()[1].replace("\\040", " "))
        if where.is_relative_to(instance):
            command = ["umount", "--lazy"] if os.geteuid() == 0 else ["fusermount3", "-uz"]
            subprocess.run([*command, str(where)], check=False)


def _terminate(
    folder: DataDirectory, ids: Sequence[str], within_s: float | None = None, instances: Sequence[str] = ()
) -> None:
    """Send SIGTERM to the processes, and SIGKILL to those that do not exit in time. That time restarts while one of the
    `instances` is shutting down cleanly."""
    for alive in _alive(folder, ids).values():
        pids.terminate(alive)
    progress_s = time.monotonic()
    with ProgressLine() as line:
        while _alive(folder, ids) and time.monotonic() - progress_s < (within_s or STOP_S_MAX):
            time.sleep(POLL_S)
            if states := [
                f"{id} is {it}" for id in instances if (it := ShutdownFiles(folder.data_dir(id)).state())
            ]:
                progress_s = time.monotonic()
                line.show("; ".join(states))
    for id, alive in _alive(folder, ids).items():
        pids.kill_after_timeout(folder, id, alive.pid, is_instance=id in instances)
    poll_until_blocking(lambda: not _alive(folder, ids), POLL_S, KILL_S_MAX)


def _alive(folder: DataDirectory, ids: Sequence[str]) -> dict[str, pids.LiveProcess]:
    return {id: found for id in ids if (found := pids.find(folder, id)) is not None}
