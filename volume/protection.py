"""Deletion protection. The API keeps it in the cluster's record, and the control plane checks it before every deletion."""

from collections.abc import Mapping
from typing import Any

from volume.errors import Protected


def is_protected(record: Mapping[str, Any]) -> bool:
    """`record`: a cluster's fields, by AWS's names."""
    return bool(record.get("DeletionProtection"))


def check_unprotected(name: str, record: Mapping[str, Any]) -> None:
    """Raises Protected. Terraform looks for the words "disable deletion protection"."""
    if is_protected(record):
        raise Protected(
            f"{name} is protected; disable deletion protection first:"
            f" `aws rds modify-db-cluster --db-cluster-identifier {name} --no-deletion-protection`"
        )
