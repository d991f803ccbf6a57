"""Removes the values of parameters that may be secrets, such as `app.jwt_secret`, from replies to viewers."""

import json
import re
from typing import Final

from cluster.security.secret_settings import MAY_BE_SECRET, REDACTED
from proto import clusters_pb2 as pb

_PARAMETER_GROUP: Final = re.compile(r"arn:aws:rds:[^:]*:[^:]*:(cluster-)?pg:")


def redacted(method: str, reply: bytes) -> bytes:
    """Return the reply without the values. `method` is as in "Clusters/Describe"."""
    if method == "Clusters/Describe":
        clusters = pb.DescribeReply.FromString(reply)
        for cluster in clusters.cluster:
            settings = cluster.options.settings
            settings.update(dict.fromkeys(filter(MAY_BE_SECRET.search, settings), REDACTED))
        return clusters.SerializeToString()
    if method == "Clusters/GetRecords":
        records = pb.GetRecordsReply.FromString(reply)
        for record in records.record:
            if _PARAMETER_GROUP.match(record.key):
                record.json = json.dumps(json.loads(record.json, object_hook=_without_value))
        return records.SerializeToString()
    return reply


def _without_value(fields: dict[str, object]) -> dict[str, object]:
    is_secret = "ParameterValue" in fields and MAY_BE_SECRET.search(str(fields["ParameterName"]))
    return fields | {"ParameterValue": REDACTED} if is_secret else fields
