"""The stored names of fields that the code calls something else. No other module uses these names.

They are keys of stored JSON (typed_json.py) and of `--json` output (clients/as_json.py), so they never change.
"""

from typing import Final

STORED_NAMES: Final[dict[str, dict[str, str]]] = {
    "AuditEntry": {"category": "room"},
    "BackupIndex": {"locks": "holds"},
    "BackupSnapshot": {"properties": "facts"},
    "ClusterSpec": {"stopping": "halting"},
    "EtcdCluster": {"extended_leases": "prolonged", "members": "seats"},
    "GlobalStatus": {"primary_terms": "reigns"},
    "GlobalTopology": {"primary_terms": "reigns"},
    "PrimaryTerm": {"divergence": "parting"},
    "RegionState": {"topology": "charter"},
    "RestoreState": {"request": "wish"},
    "Span": {"properties": "facts"},
    "State": {
        "api_records": "memos",
        "etcd": "council",
        "main_region_state": "standing",
        "overrides": "holds",
        "pki": "trust",
    },
    "StatusReply": {"throttle_level": "excess_deltas"},
    "VolumeRecord": {"spec": "profile", "vdl_samples": "moments", "writer_terms": "appointments"},
}
"""By the name of a dataclass or of a message of proto/, and then by field."""

API_RECORD_PREFIX: Final = "memo/"
"""The metadata's key of an API record begins with this."""


def stored_name(kind: str, field: str) -> str:
    return STORED_NAMES[kind].get(field, field) if kind in STORED_NAMES else field
