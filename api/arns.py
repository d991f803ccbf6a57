"""Names and ARNs. There is one account, and one store for all regions.

The key of an API record is an ARN with the region REGION and the stored name. Clients see the region that the
resource was created in, and its name there (cluster/regional_names.py).
"""

import re
from collections.abc import Iterable
from typing import Final

from api.current_request import REQUEST_REGION
from api.errors import invalid
from runtime.aws.signature import REGION

ACCOUNT: Final = "000000000000"

AUTOMATED: Final = "rds"
"""The name of an automated snapshot begins with this: `rds:` in the API, and `rds.` in the control plane."""

_IDENTIFIER: Final = re.compile(r"[a-z](-?[a-z0-9])*")


def arn(kind: str, name: str, service: str = "rds") -> str:
    """Build the ARN that is a resource's key.

    `kind` is "cluster", "db", "cluster-snapshot", "cluster-endpoint", "pg", "subgrp", etc.
    """
    return f"arn:aws:{service}:{'' if kind == 'global-cluster' else REGION}:{ACCOUNT}:{kind}:{name}"


def in_region(key: str, region: str) -> str:
    return key.replace(f":{REGION}:", f":{region or REGION}:", 1)


def new_arn(kind: str, name: str, service: str = "rds") -> str:
    """Build the ARN of a resource in the region of the current request."""
    return in_region(arn(kind, name, service), REQUEST_REGION.get())


def kind_and_name(text: str) -> tuple[str, str]:
    """Return the resource type and the name in an ARN, ignoring its region and account."""
    parts = text.split(":", 6)
    if len(parts) != 7 or parts[0] != "arn":
        raise invalid(f"{text!r} is not an ARN such as {arn('cluster', 'main')}")
    return parts[5], _own_name(parts[6])


def region_in(identifier: str) -> str:
    """Return the region of an ARN. A name belongs to the request's region."""
    found = re.match(r"arn:[^:]*:[^:]*:([^:]+):", identifier)
    return found[1].lower() if found else REQUEST_REGION.get()


def name_in(identifier: str) -> str:
    """The name that a name or an ARN stands for. RDS ignores case."""
    return kind_and_name(identifier)[1] if identifier.startswith("arn:") else _own_name(identifier)


def name_among(names: Iterable[str], identifier: str) -> str:
    """Like `name_in`, but in the spelling of `names`, because the command line allows capitals."""
    name = name_in(identifier)
    found = [each for each in names if each.lower() == name]
    if len(found) > 1 and identifier != identifier.lower():
        raise invalid(f"{' and '.join(found)} differ only in case, which RDS ignores: use the command line")
    return found[0] if len(found) == 1 else name


def _own_name(identifier: str) -> str:
    return re.sub(f"^{AUTOMATED}:", f"{AUTOMATED}.", identifier.lower())


def new_name(identifier: str, length_max: int = 63) -> str:
    """Validate a new resource's name by the rules of RDS, and return it in lower case."""
    if len(identifier) > length_max or not _IDENTIFIER.fullmatch(identifier.lower()):
        raise invalid(
            f"{identifier!r} is not a valid identifier: use up to {length_max} letters, digits and"
            " single hyphens, begin with a letter, and do not end with a hyphen"
        )
    return identifier.lower()
