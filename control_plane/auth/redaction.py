"""Removes the values of parameters that may be secrets, such as `app.jwt_secret`, from replies to viewers."""

import json
import re
from typing import Final

from proto import clusters_pb2 as pb

_REDACTED: Final = "****"
_MAY_BE_SECRET: Final = re.compile(
    r"^(?!(rds|auto_explain|pg_stat_statements)\.).*\.|(command|conninfo|password|pwd|secret|token|init.connect)$",
    re.IGNORECASE,
)
"""The names of applications' and extensions' own parameters, and of those that hold credentials or commands."""
_PARAMETER_GROUP: Final = re.compile(r"arn:aws:rds:[^:]*:[^:]*:(cluster-)?pg:")


def redacted(method: str, reply: bytes) -> bytes:
    """Return the reply without the values. `method` is as in "Clusters/Describe"."""
    if method == "Clusters/Describe":
        clusters = pb.DescribeReply.FromString(reply)
        for cluster in clusters.cluster:
            settings = cluster.options.settings
            settings.update(dict.fromkeys(filter(_MAY_BE_SECRET.search, settings), _REDACTED))
        return clusters.SerializeToString()
    if method == "Clusters/GetRecords":
        records = pb.GetRecordsReply.FromString(reply)
        for record in records.record:
            if _PARAMETER_GROUP.match(record.key):
                record.json = json.dumps(json.loads(record.json, object_hook=_without_value))
        return records.SerializeToString()
    return reply


def _without_value(fields: dict[str, object]) -> dict[str, object]:
    is_secret = "ParameterValue" in fields and _MAY_BE_SECRET.search(str(fields["ParameterName"]))
    return fields | {"ParameterValue": _REDACTED} if is_secret else fields
