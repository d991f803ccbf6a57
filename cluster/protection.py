"""Deletion protection. The API keeps it in the cluster's record, and the control plane checks it before every deletion."""

import json
import re
from collections.abc import Mapping
from typing import Any, Final

from volume.errors import Protected

_CLUSTER_ARN: Final = re.compile(r"arn:aws:rds:[^:]*:[^:]*:cluster:([^:]+)")


def cluster_in_key(key: str) -> str:
    """Return the name of the cluster whose API record has this key; empty for every other record."""
    return found[1] if (found := _CLUSTER_ARN.fullmatch(key)) else ""


def cluster_record(text: str) -> dict[str, Any]:
    """Parse a cluster's API record. An unreadable record counts as protected, because it may have been."""
    try:
        fields = json.loads(text)
    except (ValueError, RecursionError):
        fields = None
    return fields if isinstance(fields, dict) else {"DeletionProtection": True}


def is_protected(record: Mapping[str, Any]) -> bool:
    """Return True if deletion protection is on. `record` has a cluster's fields, by AWS's names."""
    return bool(record.get("DeletionProtection"))


def check_unprotected(name: str, record: Mapping[str, Any]) -> None:
    """Raise Protected if deletion protection is on. Terraform looks for the words "disable deletion protection"."""
    if is_protected(record):
        raise Protected(
            f"{name} is protected; disable deletion protection first:"
            f" `aws rds modify-db-cluster --db-cluster-identifier {name} --no-deletion-protection`"
        )
