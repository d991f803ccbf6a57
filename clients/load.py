"""Converts between the messages of proto/load.proto and the types of cluster/load.py."""

from math import isfinite
from statistics import fmean
from typing import Final

from clients.service import Service
from cluster.load import STEPS_MAX, LoadKey, LoadSummary, heaviest
from proto import load_pb2 as pb
from volume.errors import InvalidRequest

LOAD: Final = Service(pb.DESCRIPTOR)

_STATEMENTS_MAX: Final = 200


def empty_summary(request: pb.GetLoadRequest) -> LoadSummary:
    """Return the summary that a request asks for, without load. Raises InvalidRequest."""
    if not isfinite(request.until_s) or not 0 <= request.since_s < request.until_s:
        raise InvalidRequest("the time range of the load must start before it ends")
    if request.steps > STEPS_MAX:
        raise InvalidRequest(f"a series of the load has at most {STEPS_MAX} steps")
    return LoadSummary(request.since_s, request.until_s, request.steps or 1)


def add_reply(summary: LoadSummary, reply: pb.GetLoadReply) -> None:
    """Add an instance's reply to the summary of the same request."""
    for each in reply.statements:
        summary.statements[LoadKey(each.wait, each.statement)] += each.load
    for wait in reply.waits:
        series = summary.series[wait.wait]
        series[:] = map(sum, zip(series, wait.series, strict=True))


def reply_of(summary: LoadSummary) -> pb.GetLoadReply:
    waits = [pb.WaitLoad(wait=wait, load=fmean(each), series=each) for wait, each in summary.series.items()]
    statements = heaviest(summary.statements, _STATEMENTS_MAX)
    return pb.GetLoadReply(
        since_s=summary.since_s,
        until_s=summary.until_s,
        load=sum(each.load for each in waits),
        waits=sorted(waits, key=lambda each: -each.load),
        statements=[pb.StatementLoad(**key._asdict(), load=load) for key, load in statements.items()],
    )
