"""Removes the values of parameters from replies to viewers. Applications keep secrets there, as in `app.jwt_secret`."""

import json
import re
from typing import Final

from proto import clusters_pb2 as pb

_REDACTED: Final = "****"
_PARAMETER_GROUP: Final = re.compile(r"arn:aws:rds:[^:]*:[^:]*:(cluster-)?pg:")


def redacted(method: str, reply: bytes) -> bytes:
    """Return the reply without the values. `method` is as in "Clusters/Describe"."""
    if method == "Clusters/Describe":
        clusters = pb.DescribeReply.FromString(reply)
        for cluster in clusters.cluster:
            cluster.options.settings.update(dict.fromkeys(cluster.options.settings, _REDACTED))
        return clusters.SerializeToString()
    if method == "Clusters/GetRecords":
        records = pb.GetRecordsReply.FromString(reply)
        for record in records.record:
            if _PARAMETER_GROUP.match(record.key):
                record.json = json.dumps(json.loads(record.json, object_hook=_without_value))
        return records.SerializeToString()
    return reply


def _without_value(fields: dict[str, object]) -> dict[str, object]:
    return fields | {"ParameterValue": _REDACTED} if "ParameterValue" in fields else fields
