"""`sixfold autoscale`: scales the number of readers with their load."""

import json
import re
from dataclasses import asdict, replace
from typing import Annotated, Any, Final

import typer

from clients.capacity import scaling_from, scaling_message
from cluster.capacity import COOLDOWN_S_MAX, READERS_MAX, Load, Scaling
from proto import clusters_pb2
from proto.capacity_pb2 import CapacityReply, SetScalingRequest
from sixfold.control_client import ControlClient
from sixfold.display.command_hints import command
from sixfold.display.output import console
from sixfold.errors import CommandFailed
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir, connect
from sixfold.parsing.times import format_duration, parse_duration
from volume.errors import no_such_cluster
from volume.ids import MAIN_VOLUME

_NUMBER: Final = re.compile(r"\d+(?:\.\d+)?")
_LOADS: Final = {
    **dict.fromkeys(("cpu", "cpu%", "%cpu", "%"), Load.CPU),
    **dict.fromkeys(("connections", "connection"), Load.CONNECTIONS),
}


def parse_target(text: str) -> tuple[Load, float]:
    """Parse a target such as "cpu 60%", "60% CPU", "connections=100" or "100 connections"."""
    numbers, words = _NUMBER.findall(text), re.sub(r"[\s=:]", "", _NUMBER.sub("", text.lower()))
    if len(numbers) != 1 or words not in _LOADS:
        raise CommandFailed(f"invalid target {text!r}: use a form such as 'cpu 60%' or 'connections 100'")
    return _LOADS[words], float(numbers[0])


def _seconds(text: str) -> int:
    seconds = int(text) if text.strip().isdecimal() else int(parse_duration(text).total_seconds())
    return min(seconds, COOLDOWN_S_MAX + 1)  # the control plane rejects values above the maximum


Off = Annotated[
    str | None,
    typer.Argument(metavar="[off]", help="Disable auto scaling, and keep the current readers."),
]
MinReaders = Annotated[
    int | None,
    typer.Option(min=0, max=READERS_MAX, metavar="N", help="Minimum number of readers. Default: 0."),
]
MaxReaders = Annotated[
    int | None,
    typer.Option(
        min=1,
        max=READERS_MAX,
        metavar="N",
        help="Maximum number of readers, including those added manually.",
    ),
]
Target = Annotated[
    str | None,
    typer.Option(
        metavar="LOAD",
        help="Target for the readers' average load: 'cpu 70%' (the default) or 'connections 100'.",
    ),
]
OutCooldown = Annotated[
    str | None, typer.Option(metavar="TIME", help="Cooldown before a reader is added. Default: 1 minute.")
]
InCooldown = Annotated[
    str | None,
    typer.Option(metavar="TIME", help="Cooldown before a reader is removed. Default: 5 minutes."),
]


def autoscale(
    off: Off = None,
    min_readers: MinReaders = None,
    max_readers: MaxReaders = None,
    target: Target = None,
    out_cooldown: OutCooldown = None,
    in_cooldown: InCooldown = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object.")] = False,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
) -> None:
    """Show or configure auto scaling of readers.

    Auto scaling removes only the readers that it added, once their sessions
    have closed or after 5 minutes. Omitted options keep their values.
    """
    given: dict[str, Any] = {"min_readers": min_readers, "max_readers": max_readers}
    given |= zip(("load", "target"), parse_target(target), strict=True) if target is not None else {}
    for name, text in (("out_cooldown_s", out_cooldown), ("in_cooldown_s", in_cooldown)):
        given[name] = None if text is None else _seconds(text)
    changes = {name: value for name, value in given.items() if value is not None}
    if off is not None and (off.lower() != "off" or changes):
        raise typer.BadParameter(
            "`autoscale off` takes no options: use either `off` or options such as --max-readers 4"
        )
    with connect(dir, control) as client:
        found, scaling = _apply(client, cluster, changes, off=bool(off))
    added = [each.name for each in found.instance if each.scaled]
    if as_json:
        typer.echo(json.dumps({"cluster": cluster, "scaling": scaling and asdict(scaling), "added": added}))
        return
    begin = command("autoscale", "--max-readers", "4", dir=dir, control=control, cluster=cluster)
    console.out(
        _describe_policy(cluster, scaling)
        if scaling
        else f"Auto scaling is disabled. Enable it with `{begin}`."
    )
    if added:
        console.out(f"Added by auto scaling: {', '.join(added)}.")


def _apply(
    client: ControlClient, cluster: str, changes: dict[str, Any], *, off: bool
) -> tuple[clusters_pb2.Cluster, Scaling | None]:
    """Apply the changes, if there are any. Return the cluster, and its policy from now on."""
    clusters = client.describe()
    found = next((each for each in clusters if each.name == cluster and not each.is_snapshot), None)
    if found is None:
        raise CommandFailed(no_such_cluster(cluster))
    scaling = scaling_from(found.scaling) if found.HasField("scaling") else None
    if changes and scaling is None and "max_readers" not in changes:
        raise CommandFailed("auto scaling needs a maximum number of readers, such as --max-readers 4")
    if changes or off:
        scaling = None if off else replace(scaling or Scaling(), **changes)
        request = SetScalingRequest(cluster=cluster, scaling=scaling_message(scaling) if scaling else None)
        client.ask(request, CapacityReply)
    return found, scaling


def _describe_policy(cluster: str, scaling: Scaling) -> str:
    unit = "% CPU" if scaling.load is Load.CPU else " connections"
    return (
        f"{cluster} scales between {scaling.min_readers} and {scaling.max_readers} readers, with a"
        f" target average of {scaling.target:g}{unit}. Cooldowns: {format_duration(scaling.out_cooldown_s)}"
        f" to scale out, {format_duration(scaling.in_cooldown_s)} to scale in."
    )
