"""What a clone, a restore, a backtrack or a promotion has disabled, as commands print it."""

from collections.abc import Iterator

from clients.as_json import json_object
from proto.instance_pb2 import Disabled
from proto.status_pb2 import ClusterStatus
from sixfold.display.output import console, print_json


def disabled_in(status: ClusterStatus) -> list[Disabled]:
    """Return what the cluster's writer reports as disabled. All writers of a multi-writer cluster report the
    same.
    """
    return next((list(each.report.disabled) for each in status.instances if each.report.disabled), [])


def print_disabled(status: ClusterStatus) -> None:
    for each in disabled_in(status):
        console.out(" ".join(_sentences(each)))


def _sentences(item: Disabled) -> Iterator[str]:
    where = f" in database {item.database}" if item.database else ""
    wording = {
        "more": "Disabled {} more.",
        "unchecked database": "Could not check database {}.",
        "unsafe recovery": "Warning: {}.",
    }
    if item.kind in wording:
        yield wording[item.kind].format(item.name)
    else:
        yield f"Disabled {item.kind} {item.name}{where}."
    if item.advice:
        yield item.advice
    if item.statement:
        yield f"To enable it: {item.statement};"


def print_copy_json(cluster: str, time_us: int, status: ClusterStatus, **more: object) -> None:
    print_json(copy_object(cluster, time_us, status) | more)


def copy_object(cluster: str, time_us: int | None, status: ClusterStatus) -> dict[str, object]:
    """Return the JSON result. `time_us` is the restore point, or None if nothing was copied."""
    disabled = [json_object(each) for each in disabled_in(status)]
    time_s = None if time_us is None else time_us / 1e6
    return {"cluster": cluster, "time_s": time_s, "endpoint": status.endpoint, "disabled": disabled}
