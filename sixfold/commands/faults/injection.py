"""Injects and clears the faults of one cluster (cluster/faults.py)."""

import re
from pathlib import Path

from clients.as_json import json_object
from clients.faults import INJECT_S, fault_message, known_faults
from cluster.faults import Fault
from operations.deployment.access import connect
from operations.times import parse_duration
from proto.faults_pb2 import ClearFaultsRequest, FaultsReply, InjectFaultRequest
from sixfold.display.output import json_result, print_lines


def parse_seconds(text: str) -> float:
    """Parse a duration, which may also be as short as "0.5s" or "20ms". Raises CommandFailed."""
    if short := re.fullmatch(r"(\d+(?:\.\d+)?) ?(m?s)", text.strip().lower()):
        return float(short[1]) / (1000 if short[2] == "ms" else 1)
    return parse_duration(text).total_seconds()


def inject(dir: Path, control: str | None, cluster: str, fault: Fault, *, as_json: bool) -> None:
    with connect(dir, control) as client:
        reply = client.ask(
            InjectFaultRequest(cluster=cluster, fault=fault_message(fault)), FaultsReply, INJECT_S
        )
    with json_result(as_json, cluster=cluster, **json_object(reply)):
        print_lines([f"Injected into {cluster} for {fault.duration_s:g} s: {fault}."])


def clear_faults(dir: Path, control: str | None, cluster: str, kind: str, *, as_json: bool) -> None:
    with connect(dir, control) as client:
        reply = client.ask(ClearFaultsRequest(cluster=cluster, kind=kind), FaultsReply, INJECT_S)
    with json_result(as_json, cluster=cluster, **json_object(reply)):
        lines = [f"Removed from {cluster}: {each}." for each in known_faults(reply.faults)]
        print_lines(lines or [f"{cluster} has no such fault."])
