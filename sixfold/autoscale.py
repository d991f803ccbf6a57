"""`sixfold autoscale`: lets the number of readers follow their load."""

import json
import re
from dataclasses import asdict, replace
from typing import Annotated, Any, Final

import typer

from clients.capacity import CAPACITIES, scaling_from, scaling_message
from clients.clusters import CLUSTERS
from control_plane.decisions.scaling import COOLDOWN_S_MAX, READERS_MAX
from proto.capacity_pb2 import CapacityReply, SetScalingRequest
from proto.clusters_pb2 import DescribeReply, DescribeRequest
from sixfold.control_client import ControlClient
from sixfold.errors import CommandFailed
from sixfold.hints import command
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir, control_address
from sixfold.output import console
from sixfold.times import length_in_words, parse_length
from volume.capacity import Load, Scaling
from volume.errors import no_such_cluster
from volume.ids import MAIN_VOLUME

_NUMBER: Final = re.compile(r"\d+(?:\.\d+)?")
_LOADS: Final = {
    **dict.fromkeys(("cpu", "cpu%", "%cpu", "%"), Load.CPU),
    **dict.fromkeys(("connections", "connection"), Load.CONNECTIONS),
}


def parse_target(text: str) -> tuple[Load, float]:
    """As in "cpu 60%", "60% CPU", "connections=100" or "100 connections"."""
    numbers, words = _NUMBER.findall(text), re.sub(r"[\s=:]", "", _NUMBER.sub("", text.lower()))
    if len(numbers) != 1 or words not in _LOADS:
        raise CommandFailed(f"{text!r} is no target: write 'cpu 60%' or 'connections 100'")
    return _LOADS[words], float(numbers[0])


def _seconds(text: str) -> int:
    seconds = int(text) if text.strip().isdecimal() else int(parse_length(text).total_seconds())
    return min(seconds, COOLDOWN_S_MAX + 1)  # the control plane refuses that


def autoscale(
    off: Annotated[str | None, typer.Argument(metavar="[off]", help="All readers stay as they are.")] = None,
    min_readers: Annotated[
        int | None, typer.Option(min=0, max=READERS_MAX, metavar="N", help="At first 0.")
    ] = None,
    max_readers: Annotated[
        int | None,
        typer.Option(min=1, max=READERS_MAX, metavar="N", help="Readers that you have added count, too."),
    ] = None,
    target: Annotated[
        str | None,
        typer.Option(metavar="LOAD", help="The readers' mean: 'cpu 70%' (at first), or 'connections 100'."),
    ] = None,
    out_cooldown: Annotated[
        str | None, typer.Option(metavar="TIME", help="The rest before readers are added; at first 1 minute.")
    ] = None,
    in_cooldown: Annotated[
        str | None, typer.Option(metavar="TIME", help="The rest before a reader leaves; at first 5 minutes.")
    ] = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object.")] = False,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
) -> None:
    """Let the number of readers follow their load, or show how it does.

    Only readers that scaling has added go again, after their sessions have
    left, or after 5 minutes. What you do not name stays as it is.
    """
    given: dict[str, Any] = {"min_readers": min_readers, "max_readers": max_readers}
    given |= zip(("load", "target"), parse_target(target), strict=True) if target is not None else {}
    for name, text in (("out_cooldown_s", out_cooldown), ("in_cooldown_s", in_cooldown)):
        given[name] = None if text is None else _seconds(text)
    changes = {name: value for name, value in given.items() if value is not None}
    if off is not None and (off.lower() != "off" or changes):
        raise typer.BadParameter("write `autoscale off` alone, or options such as --max-readers 4")
    with ControlClient(control_address(dir, control)) as client:
        clusters = client.ask(CLUSTERS, DescribeRequest(), DescribeReply).cluster
        found = next((each for each in clusters if each.name == cluster and not each.is_snapshot), None)
        if found is None:
            raise CommandFailed(no_such_cluster(cluster))
        scaling = scaling_from(found.scaling) if found.HasField("scaling") else None
        if changes and scaling is None and max_readers is None:
            raise CommandFailed("say how many readers there may be, as in --max-readers 4")
        if changes or off:
            scaling = None if off else replace(scaling or Scaling(), **changes)
            request = SetScalingRequest(
                cluster=cluster, scaling=scaling_message(scaling) if scaling else None
            )
            client.ask(CAPACITIES, request, CapacityReply)
    added = [each.name for each in found.instance if each.scaled]
    if as_json:
        typer.echo(json.dumps({"cluster": cluster, "scaling": scaling and asdict(scaling), "added": added}))
        return
    begin = command("autoscale", "--max-readers", "4", dir=dir, control=control, cluster=cluster)
    console.out(_in_words(cluster, scaling) if scaling else f"Scaling is off; `{begin}` turns it on.")
    if added:
        console.out(f"Scaling has added {', '.join(added)}.")


def _in_words(cluster: str, scaling: Scaling) -> str:
    unit = "% CPU" if scaling.load is Load.CPU else " connections"
    return (
        f"{cluster} has {scaling.min_readers} to {scaling.max_readers} readers, for a mean of {scaling.target:g}{unit}."
        f" Cool-downs: {length_in_words(scaling.out_cooldown_s)} out, {length_in_words(scaling.in_cooldown_s)} in."
    )
