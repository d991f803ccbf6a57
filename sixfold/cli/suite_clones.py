"""The list of the clones that the program of `run` has created in a running deployment.

`python -m sixfold.cli.suite_clones FILE DIR CONTROL` deletes those clones, and the list.

A name alone proves nothing, because another user may take it before or after the suite. So a line of the list is
either a name with the number of its source, from before the creation, or the number of a clone that has matched that.
"""

import fcntl
import json
import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Self

from cluster.errors import REPORTED_ERRORS, CommandFailed
from proto.clusters_pb2 import Cluster
from proto.control_pb2 import DeleteClusterRequest
from sixfold.options import Deployment


class SuiteClones:
    """The open list. Commands share its lock, so the deletion waits for a clone that is being created."""

    def __init__(self, path: Path, lock: int = fcntl.LOCK_SH) -> None:
        with suppress(FileNotFoundError):
            self._file = open(os.open(path, os.O_RDWR | os.O_APPEND), "r+b", buffering=0)  # noqa: SIM115
            fcntl.flock(self._file, lock)
            if path.exists():
                return
            self.close()
        raise CommandFailed(
            "the `sixfold run` that has started this program is over, and its clones are deleted"
        )

    def announce(self, name: str, source: Cluster) -> None:
        self._append([name, source.number])

    def among(self, clusters: Mapping[str, Cluster]) -> list[str]:
        """Return the suite's clones, and record their numbers, because their sources may be deleted."""
        self._file.seek(0)
        lines = [json.loads(each) for each in self._file.readall().splitlines()]
        for name, cluster in clusters.items():
            source = clusters.get(cluster.source)
            if source and [name, source.number] in lines and cluster.number not in lines:
                self._append(cluster.number)
                lines.append(cluster.number)
        return [name for name, cluster in clusters.items() if cluster.number in lines]

    def _append(self, line: object) -> None:
        self._file.write(f"{json.dumps(line)}\n".encode())

    def close(self) -> None:
        self._file.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def delete_clones(path: Path, deployment: Deployment) -> list[str]:
    """Delete the list and its clones. Return why some of them are left."""
    problems = []
    with SuiteClones(path, fcntl.LOCK_EX) as clones:
        is_empty = not path.stat().st_size
        path.unlink()
        if is_empty:
            return []
        with deployment.connect() as client:
            for name in clones.among({each.name: each for each in client.describe()}):
                try:
                    client.change(DeleteClusterRequest(name=name))
                except REPORTED_ERRORS as error:
                    if any(each.name == name for each in client.describe()):  # the suite may have deleted it
                        problems.append(f"cannot delete {name}: {error}")
    return problems


def delete_run_clones(path: Path, deployment: Deployment) -> str:
    """Like `delete_clones`, but return every problem in one line."""
    try:
        return "; ".join(delete_clones(path, deployment))
    except REPORTED_ERRORS as error:
        return f"cannot delete the clones of this run: {error}"


def main(file: str, dir: str, control: str) -> None:
    sys.exit(delete_run_clones(Path(file), Deployment(Path(dir), control or None)) or None)


if __name__ == "__main__":
    main(*sys.argv[1:])
