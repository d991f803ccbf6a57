"""Reads the records that link clusters to branches (cluster/branches.py), and compares them with git.

A repository is its ID together with its path. If the recorded path no longer has that ID, the repository has moved,
and it keeps its clusters. If the path still has it, any other directory with that ID is a copy, which gets its own.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

from clients.deployment.control_client import ControlClient
from cluster.branches import BRANCH_PREFIX, Branch
from cluster.errors import CommandFailed
from proto.clusters_pb2 import GetRecordsReply, GetRecordsRequest, Record
from sixfold.branches.git import Checkout, branch_names, repository_id
from volume.errors import NotAllowed
from volume.typed_json import MALFORMED


class Link(NamedTuple):
    """A cluster, and the branch that it belongs to."""

    cluster: str
    branch: Branch
    version: int = 0
    """That of the stored record; 0 if there is none."""

    def record(self) -> Record:
        text = json.dumps(self.branch._asdict())
        return Record(key=self.branch.key, json=text, version=self.version, cluster=self.cluster)

    def has_moved_to(self, git_dir: str, id: str) -> bool:
        """Whether the repository with this path and ID is the branch's own, at a new place."""
        old = self.branch
        return old.repository_id == id and old.git_dir != git_dir and _is_gone_from(old, Path(git_dir))


def _is_gone_from(branch: Branch, new_dir: Path) -> bool:
    """A symbolic link or a bind mount may lead from the old path to the new one."""
    old_dir = Path(branch.git_dir)
    return repository_id(old_dir) != branch.repository_id or old_dir.samefile(new_dir)


def read_links(client: ControlClient) -> list[Link]:
    links = []
    for record in client.ask(GetRecordsRequest(prefix=BRANCH_PREFIX), GetRecordsReply).record:
        with suppress(*MALFORMED):  # an operator can store any text
            branch = Branch(*(str(json.loads(record.json)[field]) for field in Branch._fields))
            links += [Link(record.cluster, branch, record.version)] if branch.key == record.key else []
    return links


def records_after_move(links: Sequence[Link], current: Branch) -> list[Record]:
    """Return the changes that give a moved repository's records its present path."""
    changes, taken = [], {link.branch for link in links}
    for link in links:
        moved = link.branch._replace(git_dir=current.git_dir)
        if moved not in taken and link.has_moved_to(current.git_dir, current.repository_id):
            changes += [Record(key=link.branch.key, version=link.version), Link(link.cluster, moved).record()]
            taken.add(moved)
    return changes


class BranchState(NamedTuple):
    """A cluster's branch, as git has it now."""

    name: str
    git_dir: str
    is_gone: bool | None
    """None if this machine cannot read the repository."""

    @property
    def repository(self) -> str:
        return self.git_dir.removesuffix("/.git")


def branch_states(client: ControlClient) -> dict[str, BranchState]:
    """Return the branch of each cluster that has one."""
    try:
        links = read_links(client)
    except NotAllowed:  # the previous release refuses a clone token
        return {}
    return compared_with_git(links)


def compared_with_git(links: Sequence[Link]) -> dict[str, BranchState]:
    here, names_in, states = _git_dir_here() if links else None, cache(branch_names), {}
    for link in links:
        has_moved = here and link.has_moved_to(str(here), repository_id(here))
        git_dir = here if here and has_moved else Path(link.branch.git_dir)
        names = names_in(git_dir) if repository_id(git_dir) == link.branch.repository_id else None
        is_gone = None if names is None else link.branch.name not in names
        states[link.cluster] = BranchState(link.branch.name, str(git_dir), is_gone)
    return states


def _git_dir_here() -> Path | None:
    with suppress(CommandFailed):
        return Checkout.here().git_dir
    return None
