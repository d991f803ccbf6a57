"""Deletes the clusters whose git branches are gone."""

from clients.deployment.control_client import ControlClient
from cluster.errors import CommandFailed
from sixfold.branches.links import BranchState, branch_states
from sixfold.cluster_steps.lifecycle import delete_cluster
from sixfold.display.output import can_ask, confirm, console, text_table
from sixfold.options import Deployment
from volume.errors import InvalidRequest


def prune_branches(
    client: ControlClient, deployment: Deployment, *, yes: bool
) -> tuple[list[str], list[str]]:
    """Return the deleted clusters, and the reasons why others stay. Raises CommandFailed unless the user agrees."""
    if not (shown := _gone(client)):
        console.out("No cluster belongs to a branch that git no longer has.")
        return [], []
    rows = ((name, branch.name, branch.repository) for name, branch in shown.items())
    console.print(text_table(("cluster", "branch", "repository"), rows))
    if not (yes or can_ask()):
        raise CommandFailed("nothing was deleted, because there is no terminal on which to ask: add --yes")
    confirm("Git no longer has these branches. The data and history of their clusters will be lost.", yes=yes)
    deleted, problems = [], []
    for name, branch in _gone(client).items():  # a branch may have returned meanwhile
        if shown.get(name) == branch:
            try:
                delete_cluster(client, name, deployment)
            except InvalidRequest as error:
                problems.append(str(error))
            else:
                console.out(f"Deleted {name}.")
                deleted.append(name)
    return deleted, problems


def _gone(client: ControlClient) -> dict[str, BranchState]:
    return {name: branch for name, branch in sorted(branch_states(client).items()) if branch.is_gone}
