"""Keeps the addresses of a deployment's other pods in /etc/hosts.

A pod gets a new address at each start, and the cluster's DNS may cache the old one for 30 s. The API server reports the
change at once. While it does not answer, the file has no entry, and DNS applies.
"""

import json
import random
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from threading import Lock, Thread
from typing import Final

from container.api_server import ApiServer

_HOSTS: Final = Path("/etc/hosts")
_MARK: Final = " # a pod of this deployment"
_WATCH_S: Final = 10
"""The server ends a watch after this time. So a longer silence means that the connection is lost."""

_ANSWER_S: Final = 5.0
_RETRY_S: Final = 5.0


class HostsFile:
    """Changes the entries of single names. The file is a mount, so it cannot be replaced by a rename."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = Lock()

    def set(self, name: str, address: str) -> None:
        """Set a name's address; remove its entry if the address is empty. Raises OSError."""
        with self._lock, self._path.open("r+") as file:
            old, ending = file.read().splitlines(), f" {name}{_MARK}"
            new = [each for each in old if not each.endswith(ending)]
            new += [address + ending] if address else []
            if sorted(new) != sorted(old):
                file.seek(0)
                file.write("".join(f"{each}\n" for each in new))
                file.truncate()


def addresses_of(server: ApiServer, pod: str) -> Iterator[str]:
    """Yield a pod's address now and after each change; empty while it has none. Raises OSError or HTTPException."""
    # Without a version, the server waits for its cache to reach etcd's revision, and may time out while no pod changes.
    watch = f"pods?watch=true&resourceVersion=0&fieldSelector=metadata.name={pod}&timeoutSeconds={_WATCH_S}"
    event = None
    with server.open(watch, _WATCH_S + _ANSWER_S) as events:
        for event in map(json.loads, events):
            if event["type"] == "ERROR":
                raise OSError(event["object"].get("message"))
            yield "" if event["type"] == "DELETED" else event["object"].get("status", {}).get("podIP", "")
    if event is None:  # the pod was deleted before this watch began
        yield ""


def _follow(server: ApiServer, hosts: HostsFile, name: str) -> None:
    complaint = ""
    while True:
        next_watch_s = time.monotonic() + _RETRY_S * random.uniform(0.5, 1.0)
        try:
            for address in addresses_of(server, name.partition(".")[0]):
                hosts.set(name, address)
            complaint = ""
        except Exception as error:  # without this thread, the entry would never change again
            with suppress(OSError, ValueError):
                hosts.set(name, "")
            if complaint != (complaint := str(error)):
                with suppress(OSError):
                    print(
                        f"sixfold: {name} is left to DNS: watch its pod: {error}", file=sys.stderr, flush=True
                    )
        time.sleep(max(0.0, next_watch_s - time.monotonic()))


def follow_in_threads(names: Sequence[str]) -> None:
    """Keep the entries of these DNS names, each of which begins with the name of its pod."""
    server, hosts = ApiServer.of_pod(), HostsFile(_HOSTS)
    for name in names:
        Thread(target=_follow, args=(server, hosts, name), daemon=True).start()
