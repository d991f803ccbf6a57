"""The entry point of a container that is one machine of several. It executes `sixfold up` or `sixfold machines join`.

The first of SIXFOLD_MACHINES creates the deployment and invites the others. It never creates a second one: after
the loss of its volume, clients would find an empty database at its address.
"""

import argparse
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, NoReturn

from cluster.routing.ports import BASE_PORT, CONTROL_PORT
from container import invitations, pod_addresses, reporting
from runtime.data_directory import DataDirectory
from runtime.loops import poll_until_blocking
from runtime.objects.opening import write_privately
from runtime.system.command_line import hide_secret_arguments

_PASSWORD_FILE: Final = Path(os.environ.get("SIXFOLD_PASSWORD_SECRET", "/run/secrets/password"))
_WAIT_S_MAX: Final = 600.0
"""After a wait of this length the container exits, and its runtime restarts it."""

_PREVIOUS_WAIT_S: Final = 20.0
_CONNECT_S: Final = 1.0
_RETRY_S: Final = 1.0


def main() -> NoReturn:
    hide_secret_arguments()
    given, up_options = _parser().parse_known_args()
    machines = os.environ.get("SIXFOLD_MACHINES", "").replace(",", " ").split()
    if not machines:
        sys.exit("sixfold: set SIXFOLD_MACHINES to the machines' addresses, as their --listen has them")
    folder = DataDirectory(Path(os.environ["SIXFOLD_DIR"]))
    join_options = ["--no-reader"] if vars(given).pop("no_reader") else []
    place = [f"--{name.replace('_', '-')}={value}" for name, value in vars(given).items() if value]
    _until(lambda: _is_own(given.listen), f"{given.listen} to be an address of this container")
    if os.fork() == 0:
        if "SIXFOLD_INVITATIONS_SECRET" in os.environ:  # in Kubernetes
            pod_addresses.follow_in_threads([each for each in machines if each != given.listen])
        reporting.report(folder, _PASSWORD_FILE)
    if not folder.exists():
        if "--existing" in up_options or not invitations.may_found(
            given.listen, machines, invitations.FOLDER, _answers
        ):
            _join(given.listen, machines, [*place, *join_options])
        up_options = [*_founding_options(), *up_options]
        if _PASSWORD_FILE.exists():
            folder.make()
            write_privately(folder.password_file, _PASSWORD_FILE.read_bytes())
    if given.listen == machines[0] and os.fork() == 0:
        _invite_others(machines)
    os.execvp("sixfold", ["sixfold", "up", *place, *up_options])


def _founding_options() -> list[str]:
    """Return the options of a new deployment. Its ports are the same for both engines."""
    chosen = {
        "--engine": "SIXFOLD_ENGINE",
        "--engine-version": "SIXFOLD_ENGINE_VERSION",
        "--copies": "SIXFOLD_COPIES",
    }
    options = [f"{option}={os.environ[name]}" for option, name in chosen.items() if os.environ.get(name)]
    return [f"--base-port={BASE_PORT}", *options]


def _parser() -> argparse.ArgumentParser:
    """Return the parser of the options that `join` takes. All but --no-reader also go to `up`."""
    parser = argparse.ArgumentParser(
        prog="sixfold-machine",
        description=__doc__,
        epilog="Other options go to `sixfold up`. With --existing, even the first machine only joins.",
        allow_abbrev=False,
    )
    parser.add_argument("--az", required=True, help="az1, az2 or az3")
    parser.add_argument("--listen", required=True, metavar="ADDRESS", help="a stable IP address or host name")
    parser.add_argument(
        "--api", metavar="ADDRESS", help="for AWS's tools and the console; by default loopback"
    )
    parser.add_argument("--cache-dir", metavar="DIR", help="a separate disk for local caches and overlays")
    parser.add_argument("--master-key-file", metavar="FILE", help="encrypt; the same key on all machines")
    parser.add_argument("--master-key-command", metavar="COMMAND", help="or a command that prints that key")
    parser.add_argument("--no-reader", action="store_true", help="join without adding a reader")
    return parser


def _join(address: str, machines: Sequence[str], place: Sequence[str]) -> NoReturn:
    token, others = invitations.FOLDER / address, [each for each in machines if each != address]
    print(
        f"This volume is empty, so {address} joins the deployment. If it was a member before, run on"
        " another machine:\n"
        f"  sixfold machines remove {address} --lost && python -m container.invitations {address}",
        flush=True,
    )
    _until(token.exists, f"a join token in {token}")
    _until(lambda: any(map(_answers, others)), f"a control plane on {' or '.join(others)}")
    if address in machines[2:]:
        _wait_for_previous(machines[machines.index(address) - 1])
    other = next(filter(_answers, others), others[0])
    os.execvp("sixfold", ["sixfold", "machines", "join", other, *place, "--token-file", str(token)])


def _wait_for_previous(machine: str) -> None:
    """Let the previous machine join first. Numbers are assigned in the order of arrival, so m2 and db2 are in az2
    unless it is late."""
    poll_until_blocking(lambda: _answers(machine, BASE_PORT), _RETRY_S, _PREVIOUS_WAIT_S)


def _invite_others(machines: Sequence[str]) -> NoReturn:
    """Issue a join token for each other machine that has none. This runs beside `sixfold up`."""
    missing, complaint = [each for each in machines[1:] if not (invitations.FOLDER / each).exists()], ""
    while missing:
        time.sleep(_RETRY_S)
        try:
            if _answers(machines[0]):
                invitations.invite(missing)
                break
        except (OSError, subprocess.CalledProcessError) as error:
            if complaint != (complaint := invitations.explain(error)):
                print(complaint, file=sys.stderr, flush=True)
            time.sleep(5 * _RETRY_S)
    sys.exit()


def _until(condition: Callable[[], bool], what: str) -> None:
    if not condition():
        print(f"Waiting for {what}.", flush=True)
    if not poll_until_blocking(condition, _RETRY_S, _WAIT_S_MAX):
        sys.exit(f"sixfold: timed out after {_WAIT_S_MAX:.0f} s waiting for {what}")


def _answers(machine: str, port: int = BASE_PORT + CONTROL_PORT) -> bool:
    try:
        socket.create_connection((machine, port), _CONNECT_S).close()
    except OSError:
        return False
    return True


def _is_own(address: str) -> bool:
    """Return True if the address is this container's. After a restart, a name may still resolve to its former address."""
    try:
        family, *_, place = socket.getaddrinfo(address, 0, type=socket.SOCK_STREAM)[0]
        with socket.socket(family) as probe:
            probe.bind(place)
    except OSError:
        return False
    return True


if __name__ == "__main__":
    main()
