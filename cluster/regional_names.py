"""The names that the API's resources have in their regions. Pure.

The control plane and the command line have one namespace, that of *stored names*. The API record of a *regional*
resource also has its region and its name there. Every other resource has its stored name in all regions.
"""

from collections.abc import Collection, Mapping
from itertools import chain, count
from typing import Any, Final

HOME_REGION: Final = "region"
"""The field in which a record stores the region that it was created in. It is missing or empty for the resources of
the command line and of earlier releases, which have the default region and Sixfold's own zone names."""

REGIONAL_NAME: Final = "regionalName"
"""The field in which a record stores its resource's name in that region, if the resource exists only there."""

GLOBAL_CLUSTER: Final = "GlobalClusterIdentifier"
"""The field in which a cluster's record names its global cluster, which has one name in all regions."""

GLOBAL_KIND: Final = "global-cluster"
"""The resource type in a global cluster's ARN."""

HAS_MAIN: Final = "HasSource"
"""Only the record of the global cluster of `main` has this field. It is false once `main` is removed, and
is deleted when a secondary cluster joins."""

_STORED_LENGTH_MAX: Final = 63


def scope_of(record: Mapping[str, Any]) -> str:
    """Return the only region that shows the resource with this record; empty if all regions do."""
    return str(record.get(HOME_REGION, "")) if record.get(REGIONAL_NAME) else ""


def identifier_of(record: Mapping[str, Any], stored_name: str) -> str:
    """Return the name that clients see."""
    return str(record.get(REGIONAL_NAME) or stored_name)


def in_regions_of(owner: Mapping[str, Any], identifier: str) -> dict[str, Any]:
    """Return the fields of a resource that exists wherever the one with the record `owner` does.

    Instances, custom endpoints and automated snapshots have the regions of their cluster.
    """
    region = {HOME_REGION: owner.get(HOME_REGION, "")}
    return region | {REGIONAL_NAME: identifier} if scope_of(owner) else region


def free_stored_name(identifier: str, region: str, taken: Collection[str]) -> str:
    """Return the identifier or, if that is taken, the identifier with the region as a suffix."""
    suffixes = chain([f"-{region}"], (f"-{region}-{number}" for number in count(2)))
    names = chain([identifier], (identifier[: _STORED_LENGTH_MAX - len(it)] + it for it in suffixes))
    return next(each for each in names if each not in taken)
