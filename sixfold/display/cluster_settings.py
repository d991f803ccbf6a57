"""A cluster's settings and parameters, as `clusters show`, `set` and `parameters` print them."""

from collections.abc import Iterator, Sequence
from dataclasses import asdict
from typing import Any

from rich.table import Table

from clients.as_json import json_object
from clients.capacity import capacity_from, scaling_from
from cluster.capacity import ACU_STEP, Load
from cluster.engine import parse_engine_name
from operations.times import format_duration, format_time
from proto import clusters_pb2 as pb
from sixfold.display.history_status import actual_window_text
from sixfold.display.output import print_fields, text_table
from sixfold.display.way_back import way_back_object, way_back_text


def settings_object(cluster: pb.Cluster) -> dict[str, Any]:
    """What `--json` prints."""
    return {
        "cluster": cluster.name,
        "engine": cluster.engine,
        "engine_version": cluster.engine_version or None,
        "state": _state(cluster),
        "endpoint": cluster.endpoint,
        "reader_endpoint": cluster.reader_endpoint,
        "instances": [each.name for each in cluster.instance],
        "window_s": cluster.window_s,
        "readable_since_s": cluster.readable_since_s or None,
        "actual_window": json_object(cluster.actual_window) if cluster.HasField("actual_window") else None,
        "way_back": way_back_object(cluster.way_back),
        "capacity": asdict(capacity_from(cluster.capacity)),
        "scaling": asdict(scaling_from(cluster.scaling)) if cluster.HasField("scaling") else None,
        "added": [each.name for each in cluster.instance if each.scaled],
        "expires_s": cluster.expires_s or None,
        "creator": cluster.creator or None,
        "login": cluster.login or None,
        "refresh": cluster.refresh or None,
        "next_refresh_s": cluster.next_refresh_s or None,
        "deletion_protection": cluster.deletion_protection,
        "isolated": cluster.isolated,
        "parameters": dict(sorted(cluster.options.settings.items())),
        "pending_restart": pending_restart(cluster),
    }


def pending_restart(cluster: pb.Cluster) -> list[str]:
    """Return the parameters that wait for a restart of one of the instances."""
    return sorted({name for each in cluster.instance for name in each.needs_restart})


def _state(cluster: pb.Cluster) -> str:
    if cluster.is_snapshot:
        return "snapshot"
    if cluster.stopped or cluster.paused:
        return "stopped" if cluster.stopped else "paused"
    return "available" if any(each.serves for each in cluster.instance) else "unavailable"


def refresh_text(cluster: pb.Cluster) -> str:
    return cluster.refresh and f"{cluster.refresh}, next at {format_time(cluster.next_refresh_s)}"


def print_settings(cluster: pb.Cluster) -> None:
    capacity = capacity_from(cluster.capacity)
    since = (
        f"; the earliest restorable time is {format_time(cluster.readable_since_s)}"
        if cluster.readable_since_s
        else ""
    )
    waiting = pending_restart(cluster)
    rows = {
        "cluster": f"{cluster.name} ({_state(cluster)})",
        "engine": f"{parse_engine_name(cluster.engine).label} {cluster.engine_version}",
        "endpoint": cluster.endpoint,
        "reader endpoint": cluster.reader_endpoint,
        "instances": ", ".join(
            it.name + " (writer)" * it.writes + " (added by auto scaling)" * it.scaled
            for it in cluster.instance
        ),
        "retention": (format_duration(cluster.window_s) if cluster.window_s else "none") + since,
        "actual window": actual_window_text(cluster.actual_window),
        "way back": way_back_text(cluster.way_back),
        "capacity": _acu_range(cluster),
        "auto-pause": f"after {format_duration(capacity.pause_after_s)}" if capacity.pauses else "disabled",
        "quiet clients": ", ".join(capacity.quiet_clients),
        "gateway": "enabled" if capacity.has_gateway else "disabled",
        "auto scaling": _policy(cluster) if cluster.HasField("scaling") else "disabled",
        "expires": format_time(cluster.expires_s) if cluster.expires_s else "",
        "clone token": cluster.creator,
        "login": cluster.login,
        "refresh": refresh_text(cluster),
        "deletion protection": "enabled" if cluster.deletion_protection else "disabled",
        "isolated": "yes" if cluster.isolated else "no",
        "parameters": ", ".join(
            f"{name}={value}" for name, value in sorted(cluster.options.settings.items())
        ),
        "pending restart": ", ".join(waiting),
    }
    print_fields(rows)


def _acu_range(cluster: pb.Cluster) -> str:
    capacity = capacity_from(cluster.capacity)
    return f"{capacity.min_acu:g} to {capacity.max_acu:g} ACUs" if capacity.max_acu else "unlimited"


def _policy(cluster: pb.Cluster) -> str:
    scaling = scaling_from(cluster.scaling)
    unit = "% CPU" if scaling.load is Load.CPU else " connections"
    return (
        f"between {scaling.min_readers} and {scaling.max_readers} readers, with a"
        f" target average of {scaling.target:g}{unit}. Cooldowns: {format_duration(scaling.out_cooldown_s)}"
        f" to scale out, {format_duration(scaling.in_cooldown_s)} to scale in"
    )


def change_lines(request: pb.ChangeClusterRequest, cluster: pb.Cluster) -> Iterator[str]:
    """Yield the new state of each setting that the request has named."""
    name = cluster.name
    if request.HasField("window_s"):
        yield f"{name} retains {f'{format_duration(cluster.window_s)} of' if cluster.window_s else 'no'} history."
    if request.HasField("capacity"):
        yield from _capacity_lines(request, cluster)
    if request.HasField("scaling"):
        yield (
            f"{name} scales {_policy(cluster)}."
            if cluster.HasField("scaling")
            else "Auto scaling is disabled."
        )
    if request.HasField("deletion_protection"):
        yield f"Deletion protection of {name} is {'enabled' if cluster.deletion_protection else 'disabled'}."
    if request.HasField("isolated"):
        yield f"{name} is isolated." if cluster.isolated else f"{name} may connect to other servers."
    for parameter, value in sorted(request.parameters.set.items()):
        yield f"Set {parameter} to {value!r} in {name}."
    if cluster.isolated and "event_scheduler" in request.parameters.set:
        yield f"No event runs while {name} is isolated. Add --no-isolated to allow them."
    for parameter in request.parameters.reset:
        yield f"Reset {parameter} in {name}."


def _capacity_lines(request: pb.ChangeClusterRequest, cluster: pb.Cluster) -> Iterator[str]:
    capacity = capacity_from(cluster.capacity)
    yield f"Capacity of {cluster.name}: {_acu_range(cluster)}."
    yield (
        f"Auto-pause after {format_duration(capacity.pause_after_s)} of inactivity."
        if capacity.pauses
        else "Auto-pause is disabled."
    )
    if capacity.pauses and request.capacity.HasField("gateway") and not request.capacity.gateway:
        yield f"The gateway stays enabled, because auto-pause needs it. `--min-acu {ACU_STEP}` disables auto-pause."
    else:
        yield f"The gateway is {'enabled' if capacity.has_gateway else 'disabled'}."


def parameter_notes(parameters: Sequence[pb.Parameter], restart: str) -> Iterator[str]:
    """Yield a line about the cluster's values that are not in effect. `restart` is the command that restarts it."""
    own = {each.name for each in parameters if each.source == "cluster"}
    for each in parameters:
        if each.name in own and each.source in ("instance", "deployment"):
            yield f"{each.name} is overridden with {each.value!r} by {each.instance or '`sixfold up --set`'}."
    if waiting := sorted({each.name for each in parameters if each.pending_restart}):
        yield f"A restart is needed for {', '.join(waiting)}: {restart}"


def parameter_object(parameter: pb.Parameter) -> dict[str, Any]:
    return {
        "name": parameter.name,
        "value": None if parameter.source == "default" else parameter.value,
        "source": parameter.source,
        "instance": parameter.instance or None,
        "pending_restart": list(parameter.pending_restart),
    }


def parameters_table(parameters: Sequence[pb.Parameter]) -> Table:
    rows = (
        (each.name, each.value, f"{each.source} {each.instance}".strip(), ", ".join(each.pending_restart))
        for each in parameters
    )
    return text_table(("parameter", "value", "source", "waits for a restart of"), rows)
