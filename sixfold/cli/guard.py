"""Keeps the commands of a test suite within its own clones, in a deployment that others use.

`run` and the pytest fixtures turn it on with a variable. It prevents mistakes; only a token restricts a
program that removes the variable.
"""

import math
from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from cluster.errors import CommandFailed
from proto.clusters_pb2 import Cluster
from sixfold.cli.suite_clones import SuiteClones
from sixfold.options import Deployment

ALLOWED: Final = {
    command: tuple(parameters.split())
    for commands, parameters in (
        ("doctor, completion, logs, clusters list, snapshots list", ""),
        ("status, top, backtrack, restore-table, when, undo, clone, endpoints list", "cluster"),
        ("instances list, instances add, extensions list, extensions add", "cluster"),
        ("faults stale-endpoint, faults slow-storage, faults clear", "cluster"),
        ("sql, load, faults lag, faults stop-replay", "cluster instance"),
        ("run", "cluster"),
        ("clusters reset", "name source"),
        ("failover", "cluster to"),
        ("diff", "cluster old new"),
        ("faults kill", "cluster target"),
        ("faults freeze, faults thaw, faults restart", "target"),
        ("instances set, instances restart, instances remove", "instance"),
        ("clusters show, clusters set, clusters parameters, clusters events", "name"),
        ("clusters start, clusters stop, clusters restart, clusters delete", "name"),
    )
    for command in commands.split(", ")
}
"""The commands that a suite may run, with their parameters that name a cluster or an instance."""

_INSTANCE_PARAMETERS: Final = ("instance", "to", "target")
_OUTLIVE_THE_RUN: Final = {"clone": "no_wait", "clusters set": "deletion_protection", "run": "cluster branch"}
_WAY_FORWARD: Final = "without --source, --branch, --cluster, --sixfold-source and --sixfold-shared"


def guard(scope: str, command: str, parameters: dict[str, Any], until_exit: ExitStack) -> None:
    """Raise CommandFailed unless the command stays within the suite's clones. Record a clone that it will create.

    `scope` is the variable's value: the suite's first clone and, if it may create others, a colon and their list.
    """
    first, _, file = scope.partition(":")
    if command not in ALLOWED or (command == "clone" and not file):
        raise _refusal(command)
    for option in filter(parameters.get, _OUTLIVE_THE_RUN.get(command, "").split()):
        raise _refusal(f"{command} --{option.replace('_', '-')}")
    targets = _targets(command, parameters)
    if command != "clone" and all(it not in _INSTANCE_PARAMETERS and name == first for it, name in targets):
        return
    with Deployment(Path(parameters["dir"]), parameters["control"]).connect() as client:
        clones = until_exit.enter_context(SuiteClones(Path(file))) if file else None
        clusters = {each.name: each for each in client.describe()}
    own = {
        name: clusters[name]
        for name in (first, *(clones.among(clusters) if clones else ()))
        if name in clusters
    }
    _check_targets(targets, own)
    if clones and command == "clone":
        if (new := parameters["new"]) in clusters and new not in own:
            raise CommandFailed(f"{new} exists, and is not a clone of this run: choose another name")
        clones.announce(new, source := own[parameters["cluster"]])
        if source.expires_s:  # in case this machine fails
            parameters["ttl"] = parameters["ttl"] or f"{math.ceil(source.expires_s - source.created_s)} s"
    elif clones:
        clones.close()  # the end of the run need not wait for this command


def _refusal(command: str) -> CommandFailed:
    return CommandFailed(
        f"`sixfold {command}` could affect other users of this deployment: run these tests {_WAY_FORWARD}"
    )


def _targets(command: str, parameters: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Return each name that the command acts on, after its parameter."""
    targets = []
    for parameter in ALLOWED[command]:
        value = parameters[parameter]
        is_role = command == "faults kill" and parameter == "target" and value in ("writer", "reader")
        if value is not None and not is_role:
            targets += [(parameter, name) for name in ([value] if isinstance(value, str) else value)]
    return targets


def _check_targets(targets: Iterable[tuple[str, str]], own: Mapping[str, Cluster]) -> None:
    instances = [each.name for cluster in own.values() for each in cluster.instance]
    sources = [each.source for each in own.values()]
    for parameter, name in targets:
        if parameter in _INSTANCE_PARAMETERS:
            kind, known = "an instance", instances
        else:  # `diff` only reads clones of what it compares
            kind, known = "a clone", [*own, *(sources if parameter in ("old", "new") else ())]
        if name not in known:
            raise CommandFailed(
                f"{name} is not {kind} of these tests, so the command could affect other users of this deployment."
                f" Choose among {', '.join(filter(None, known)) or 'none'}, or run the tests {_WAY_FORWARD}"
            )
