"""Deletion protection, and the key and content of a cluster's API record. Pure."""

import json
import re
from typing import Any, Final

from volume.errors import Protected

PROTECTION: Final = "DeletionProtection"

_CLUSTER_ARN: Final = re.compile(r"arn:aws:rds:[^:]*:[^:]*:cluster:([^:]+)")


def cluster_key(name: str) -> str:
    """Return the key under which the API stores the cluster's record (api/arns.py)."""
    return f"arn:aws:rds:us-west-2:000000000000:cluster:{name}"


def cluster_in_key(key: str) -> str:
    """Return the name of the cluster whose API record has this key; empty for every other record."""
    return found[1] if (found := _CLUSTER_ARN.fullmatch(key)) else ""


def cluster_record(text: str) -> dict[str, Any]:
    """Parse a cluster's API record. An unreadable record counts as protected, because it may have been."""
    try:
        fields = json.loads(text)
    except (ValueError, RecursionError):
        fields = None
    return fields if isinstance(fields, dict) else {PROTECTION: True}


def check_unprotected(name: str, *, is_protected: bool) -> None:
    """Raise Protected if deletion protection is on. Terraform looks for the words "disable deletion protection"."""
    if is_protected:
        raise Protected(
            f"{name} is protected; disable deletion protection first:"
            f" `sixfold clusters set {name} --no-deletion-protection`"
        )
