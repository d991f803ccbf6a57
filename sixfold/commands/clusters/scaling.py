"""The options of `clusters set` that scale the number of readers with their load."""

import re
from dataclasses import replace
from functools import partial
from typing import Annotated, Any, Final, NamedTuple

import typer

from clients.capacity import scaling_from
from cluster.capacity import COOLDOWN_S_MAX, READERS_MAX, Load, Scaling
from cluster.errors import CommandFailed
from operations.times import parse_duration
from proto import clusters_pb2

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


_option: Final = partial(typer.Option, rich_help_panel="Auto scaling of readers")


class ScalingOptions(NamedTuple):
    """The options that change the policy of auto scaling."""

    min_readers: Annotated[
        int | None,
        _option(min=0, max=READERS_MAX, metavar="N", help="Minimum number of readers. Default: 0."),
    ] = None
    max_readers: Annotated[
        int | None,
        _option(
            min=1,
            max=READERS_MAX,
            metavar="N",
            help="Maximum number of readers, including those added manually. It enables auto scaling.",
        ),
    ] = None
    target: Annotated[
        str | None,
        _option(
            metavar="LOAD",
            help="Target for the readers' average load: 'cpu 70%' (the default) or 'connections 100'.",
        ),
    ] = None
    out_cooldown: Annotated[
        str | None, _option(metavar="LENGTH", help="Cooldown before a reader is added. Default: 1 minute.")
    ] = None
    in_cooldown: Annotated[
        str | None,
        _option(metavar="LENGTH", help="Cooldown before a reader is removed. Default: 5 minutes."),
    ] = None


NO_SCALING_OPTIONS: Final = ScalingOptions()
NoAutoscaling = Annotated[
    bool, _option("--no-autoscaling", help="Disable auto scaling, and keep the current readers.")
]


def scaling_changes(options: ScalingOptions) -> dict[str, Any]:
    """Return the fields of the policy that these options change."""
    min_readers, max_readers, target, out_cooldown, in_cooldown = options
    given: dict[str, Any] = {"min_readers": min_readers, "max_readers": max_readers}
    given |= zip(("load", "target"), parse_target(target), strict=True) if target is not None else {}
    for name, text in (("out_cooldown_s", out_cooldown), ("in_cooldown_s", in_cooldown)):
        given[name] = None if text is None else _seconds(text)
    return {name: value for name, value in given.items() if value is not None}


def changed_policy(cluster: clusters_pb2.Cluster, changes: dict[str, Any]) -> Scaling:
    if not cluster.HasField("scaling") and "max_readers" not in changes:
        raise CommandFailed("auto scaling needs a maximum number of readers, such as --max-readers 4")
    return replace(scaling_from(cluster.scaling) if cluster.HasField("scaling") else Scaling(), **changes)
