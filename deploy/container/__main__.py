"""The container's init process: starts the deployment, initialises a new database, runs the proxy, and stops all on
a signal.

- /data/cluster/ is the deployment's data directory.
- /data/unfinished exists until the first start is complete. The proxy has never admitted a client by then, so the
  deployment may be deleted.
"""

import fcntl
import os
import shutil
import signal
import sys
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from cluster.deployment_spec import DataDirectoryError
from cluster.engine import EngineName
from container.network import choose_network, claim_network, own_interfaces
from container.settings import CannotStart, accounts_of, cluster_environment, engine_of, up_command
from runtime.data_directory import DataDirectory
from runtime.network.endpoint_network import FIXED_PORTS_VARIABLE, NETWORK_VARIABLE
from runtime.programs import package_of
from runtime.system import linux
from runtime.system.command_line import hide_secret_arguments
from volume.ids import MAIN_VOLUME

_DATA: Final = Path("/data")
_CLUSTER: Final = _DATA / "cluster"
_UNFINISHED: Final = _DATA / "unfinished"
_CLIENTS: Final = Path("/opt/clients")
_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)
_PYTHON: Final = (sys.executable, "-P", "-m")


class _Stopped(Exception):
    """A signal has asked the container to stop."""


def main(arguments: list[str]) -> int:
    hide_secret_arguments()
    if arguments[:1] in (["postgres"], ["mysqld"]):
        arguments = arguments[1:]
    if arguments and not arguments[0].startswith("-"):
        os.execvp(arguments[0], arguments)
    engine = engine_of(arguments, os.environ, _CLUSTER)
    up = up_command(arguments, engine)
    if "--help" in arguments:
        os.execvp(up[0], up)
    signal.pthread_sigmask(signal.SIG_BLOCK, (*_STOP_SIGNALS, signal.SIGCHLD))
    _check_container()
    os.environ[FIXED_PORTS_VARIABLE] = "1"
    if wanted := os.environ.get(NETWORK_VARIABLE, "").strip():
        claim_network(network := choose_network(wanted, own_interfaces()))
        os.environ[NETWORK_VARIABLE] = str(network)
    data = _lock_data()
    if is_new := _UNFINISHED.exists() or not (_CLUSTER.exists() and any(_CLUSTER.iterdir())):
        if "--existing" in arguments:
            raise CannotStart(
                f"{_DATA} has no database, and --existing creates none: mount the volume that has it"
            )
        _begin_first_start(data, engine)
    try:
        _run(up, cluster_environment(), "the deployment did not start", quiet=True)
        _link_clients(engine)
        if is_new:
            _run(
                [*_PYTHON, "container.first_start"],
                os.environ,
                "the first start failed; the next start initializes the database again",
            )
            _UNFINISHED.unlink()
            os.fsync(data)
        _run([*_PYTHON, "container.gate"], cluster_environment(), "the ports for clients are closed")
    except _Stopped:
        pass  # the usual way to stop
    finally:
        _run(
            ["sixfold", "down"], cluster_environment(), "the deployment did not stop cleanly", stop_signals=()
        )
    return 0


def _check_container() -> None:
    if os.geteuid() != 0:
        raise CannotStart("omit --user: mounting needs root, and the engine runs as its own user")
    if not Path("/dev/fuse").exists() or not _may_mount():
        raise CannotStart(
            "add --device /dev/fuse --cap-add SYS_ADMIN --security-opt apparmor=unconfined to `docker run`"
        )
    for folder in ("/var/lib/postgresql", "/var/lib/postgresql/data", "/var/lib/mysql"):
        if os.path.ismount(folder):
            raise CannotStart(f"nothing would be stored in {folder}: mount a volume at {_DATA} instead")
    if os.environ.get("SIXFOLD_DIR") != str(_CLUSTER):
        raise CannotStart(f"leave SIXFOLD_DIR as it is, and mount a volume at {_DATA}")
    for name in ("POSTGRES_HOST_AUTH_METHOD", "POSTGRES_INITDB_ARGS", "POSTGRES_INITDB_WALDIR", "PGDATA"):
        if os.environ.get(name):
            print(f"sixfold: {name} has no effect here", file=sys.stderr)


def _may_mount() -> bool:
    with TemporaryDirectory() as folder:
        try:
            linux.mount("tmpfs", folder)
        except PermissionError:
            return False
        linux.unmount(folder)
        return True


def _lock_data() -> int:
    """Lock /data for the lifetime of this process, and return its descriptor."""
    data = os.open(_DATA, os.O_RDONLY)
    try:
        fcntl.flock(data, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise CannotStart(f"another container uses the volume at {_DATA}: stop that one first") from None
    return data


def _begin_first_start(data: int, engine: EngineName) -> None:
    accounts_of(engine, os.environ)  # refuses bad values before anything changes
    if _UNFINISHED.exists():
        print("The first start did not complete. Initializing again.", flush=True)
    _UNFINISHED.touch()
    os.fsync(data)
    _CLUSTER.mkdir(mode=0o700, exist_ok=True)
    for path in _CLUSTER.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()


def _link_clients(engine: EngineName) -> None:
    """Put the client programs of the cluster's version into PATH: pg_dump refuses a newer server."""
    folder = DataDirectory(_CLUSTER)
    known = filter(None, (folder.last_software(each.id) for each in folder.load().instances_of(MAIN_VOLUME)))
    if software := next(known, None):
        with suppress(OSError):  # the root file system may be read-only
            _CLIENTS.unlink(missing_ok=True)
            _CLIENTS.symlink_to(package_of(engine, software.version, software.extensions).installed / "bin")


def _run(
    words: list[str],
    environment: Mapping[str, str],
    failure: str,
    *,
    quiet: bool = False,
    stop_signals: Collection[int] = _STOP_SIGNALS,
) -> None:
    """Run a program until it exits. Meanwhile reap orphans, as PID 1 must."""
    files = [(os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0)] if quiet else []
    child = os.posix_spawnp(words[0], words, environment, file_actions=files, setsid=True, setsigmask=())
    while signal.sigwait((*stop_signals, signal.SIGCHLD)) == signal.SIGCHLD:
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            if ended == (child, 0):
                return
            if ended[0] == child:
                raise CannotStart(failure)
    os.killpg(child, signal.SIGKILL)
    raise _Stopped


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except (CannotStart, DataDirectoryError, OSError) as error:
        sys.exit(f"sixfold: {error}")
