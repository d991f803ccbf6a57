"""Runs an engine in namespaces of its own, and ends all of it before the instance's lease ends.

    db_instance
      └─ watchdog          outside; a kernel timer kills it 0.1 s before the lease ends
           └─ init         first process of the PID namespace: when it ends, the kernel kills everything inside
                └─ engine
                     └─ its backends

Each process dies with its parent. So the engine also ends when the instance is killed. It even ends when one of these
processes is stopped (SIGSTOP): then nothing moves the timer, and SIGKILL works on stopped processes.

The watchdog is a new program, not a fork: the instance has threads, and a forked copy of them could deadlock.
"""

import json
import os
import select
import signal
import stat
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

from db_instance.engines.lease_file import LeaseFile
from runtime import engine_lock, linux

MARGIN_S: Final = 0.1
"""On a busy machine, the kernel needs a few milliseconds to kill a hundred processes."""

_LAST_S: Final = 0.02
"""If the instance is stopped, the watchdog kills it this long before the timer fires."""

_FORWARDED: Final = (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1)
_HANDLED: Final = (*_FORWARDED, signal.SIGCHLD)
_IGNORED_BY_PYTHON: Final = (signal.SIGPIPE, signal.SIGXFSZ)


class Launch(NamedTuple):
    """What to run, as whom, and what it sees. No dataclass: that import would delay each start of an engine."""

    command: tuple[str, ...]
    environment: Mapping[str, str]
    uid: int
    gid: int
    user: str
    """The user's name, if the host has none for this user id."""
    folders: Mapping[str, str]
    """Folders and files of the host, by the path at which the engine sees them. The engine's user owns them."""
    root: str
    """An empty folder, where the engine's root directory is built."""
    lease: str
    device: int
    """The open /dev/fuse of the mount below the volume, or -1."""
    parent: int
    """Process id of the instance."""

    def arguments(self) -> list[str]:
        return [sys.executable, "-P", "-S", "-m", __name__, json.dumps(self._asdict())]


def main() -> NoReturn:
    launch = Launch(**json.loads(sys.argv[1]))
    signal.pthread_sigmask(signal.SIG_BLOCK, _HANDLED)
    lease, deadline = LeaseFile(Path(launch.lease)), linux.Deadline()

    def renew() -> float:
        """Move the timer to the present end of the lease. Returns the seconds until the next call."""
        end_s = lease.until_s - MARGIN_S
        deadline.set(end_s)
        left_s = end_s - time.clock_gettime(time.CLOCK_BOOTTIME)
        if left_s < _LAST_S and _is_stopped(launch.parent):
            # The engine's processes may wait for an answer of the instance's mount. Then they cannot end.
            os.kill(launch.parent, signal.SIGKILL)
        return max(0.0, left_s) / 2

    engine_lock.hold(Path(launch.lease).parent)
    renew()
    if os.geteuid() != 0:
        linux.map_own_user()
    linux.unshare(linux.NEW_MOUNTS | linux.NEW_IPC | linux.NEW_PIDS)
    linux.exit_with_parent()
    if os.getppid() != launch.parent:
        os._exit(1)  # the instance ended before the kernel was told to watch it
    watched, held = os.pipe()
    init = os.fork()
    if init == 0:
        os.close(held)
        linux.exit_with_parent()
        if select.select([watched], [], [], 0)[0]:
            os._exit(1)  # the watchdog ended before the kernel was told to watch it
        _init(launch)
    os._exit(_attend(init, renew))


def _is_stopped(process: int) -> bool:
    """Was the process stopped by SIGSTOP? A debugger does not count."""
    # The state follows the program's name, which is in parentheses.
    return Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[0] == "T"


def _init(launch: Launch) -> NoReturn:
    if launch.device >= 0:
        _keep_open(launch.device)
    engine = os.fork()
    if engine == 0:
        # Not in this process: init could not end while it waits for the mount, and the device would stay open for ever.
        _make_root(launch)
        _become_engine(launch)
    os._exit(_attend(engine, lambda: None))


def _keep_open(device: int) -> None:
    """Hold the mount's device in a process that does nothing else.

    When the instance is killed, the kernel closes the instance's files before it ends the engine. If nothing else held the
    device, the engine's requests would fail, and the engine could tell a client so in its last millisecond. With this
    process, the requests wait: the kernel kills everything in the namespace before it closes the device.
    """
    if os.fork() == 0:
        while True:
            signal.pause()
    os.close(device)


def _attend(child: int, renew: Callable[[], float | None]) -> int:
    """Pass signals on to the child until it ends. Returns its exit status."""
    _run_before_others()
    while True:
        wait_s = renew()
        arrived = signal.sigwaitinfo(_HANDLED) if wait_s is None else signal.sigtimedwait(_HANDLED, wait_s)
        if arrived is None:
            continue
        if arrived.si_signo != signal.SIGCHLD:
            os.kill(child, arrived.si_signo)
            continue
        # One SIGCHLD may stand for several children. Orphans of the namespace are init's children.
        while (ended := os.waitpid(-1, os.WNOHANG))[0] != 0:
            if ended[0] == child:
                status = os.waitstatus_to_exitcode(ended[1])
                return status if status >= 0 else 128 - status


def _run_before_others() -> None:
    """On a busy machine, the kernel would otherwise let this process wait. It needs almost no processor time."""
    try:
        os.sched_setscheduler(0, os.SCHED_FIFO | os.SCHED_RESET_ON_FORK, os.sched_param(1))
    except PermissionError:
        pass  # MARGIN_S must be enough


def _make_root(launch: Launch) -> None:
    """The engine sees the host's directories, and its own folders at the paths that `launch.folders` gives them."""
    linux.follow_mounts_of_host()
    linux.mount("tmpfs", launch.root, "mode=755")
    for entry in os.scandir("/"):
        target = f"{launch.root}/{entry.name}"
        if entry.is_symlink():
            os.symlink(os.readlink(entry), target)
        elif entry.is_dir(follow_symlinks=False):
            os.mkdir(target)
            linux.bind(entry.path, target)
    for path, folder in launch.folders.items():
        target = f"{launch.root}{path}"
        _open_way(launch, target)
        if not os.path.exists(target):
            os.makedirs(target)
        linux.bind(folder, target)
    _name_user(launch)
    linux.mount("tmpfs", f"{launch.root}/dev/shm", "mode=1777")
    try:
        linux.mount("proc", f"{launch.root}/proc")
    except PermissionError:
        pass  # in a container that hides parts of /proc, only root may mount it. PostgreSQL does not need it.
    os.chroot(launch.root)
    os.chdir("/")


def _open_way(launch: Launch, target: str) -> None:
    """If the engine's user may not enter a directory above the target, put an empty directory in its place."""
    for above in reversed(Path(target).relative_to(launch.root).parents):
        path = Path(launch.root, above)
        if not path.exists():
            return
        status = path.stat()
        if status.st_uid != launch.uid and not status.st_mode & stat.S_IXOTH:
            linux.mount("tmpfs", str(path), "mode=755")
            return


def _name_user(launch: Launch) -> None:
    """PostgreSQL needs its user's name. So /etc/passwd gets one more line, which only the engine sees."""
    known = os.fsdecode(Path("/etc/passwd").read_bytes())
    if any(line.split(":")[2:3] == [str(launch.uid)] for line in known.splitlines()):
        return
    own = Path(launch.root, "passwd")
    own.write_bytes(os.fsencode(f"{known}{launch.user}:x:{launch.uid}:{launch.gid}::/:/bin/sh\n"))
    own.chmod(0o644)
    linux.bind(str(own), f"{launch.root}/etc/passwd")


def _become_engine(launch: Launch) -> NoReturn:
    os.setsid()
    if os.geteuid() == 0:
        os.setgroups([])
        os.setgid(launch.gid)
        os.setuid(launch.uid)
    for number in _IGNORED_BY_PYTHON:
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _HANDLED)
    os.execve(launch.command[0], launch.command, dict(launch.environment))


if __name__ == "__main__":
    main()
