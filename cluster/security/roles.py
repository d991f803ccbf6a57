"""Roles, and the actions that each one allows. `is_allowed` authorizes for the command line, the API and the console. Pure."""

import hashlib
import re
from base64 import b32encode
from dataclasses import dataclass
from enum import Enum, StrEnum, auto
from typing import Final

from volume.errors import InvalidRequest


class AccessRole(StrEnum):
    """The role of an access token. Each role includes those before it."""

    CLONE = "clone"
    """Allows no action, but only the requests that control_plane/auth/clone_requests.py lists."""
    LOOK = "look"
    OPERATE = "operate"
    ADMINISTER = "administer"


_LABELS: Final = {"clone": "clone", "look": "viewer", "operate": "operator", "administer": "admin"}


class Action(Enum):
    """A class of requests that need the same authorization."""

    GREET = auto()
    """Request public information, or claim an address for another deployment."""
    JOIN = auto()
    """Join the deployment. The handler checks the secret that the request contains."""
    LOOK = auto()
    USE = auto()
    """Access data: secrets, the engine's logs and statements, the Data API, a login with an IAM token."""
    OPERATE = auto()
    INSPECT = auto()
    """Read the list of tokens, the audit log, and the messages of operations."""
    ADMINISTER = auto()
    MEET = auto()
    """The routine call between regions."""
    SERVE = auto()
    """The routine calls between the deployment's processes."""


CHANGES: Final = {Action.JOIN, Action.OPERATE, Action.ADMINISTER}

_NEEDS: Final = {
    Action.LOOK: AccessRole.LOOK,
    Action.USE: AccessRole.OPERATE,
    Action.MEET: AccessRole.OPERATE,
    Action.OPERATE: AccessRole.OPERATE,
    Action.INSPECT: AccessRole.ADMINISTER,
    Action.ADMINISTER: AccessRole.ADMINISTER,
}


@dataclass(frozen=True, slots=True)
class CloneScope:
    """What a token with the role CLONE may create."""

    source_number: int
    """Identifies the source. A later cluster with the same name has another number."""
    max_clones: int
    max_ttl_s: int


@dataclass(frozen=True, slots=True)
class Principal:
    """The caller of a request, and its role."""

    name: str
    right: AccessRole | None = None
    is_own: bool = False
    """True for one of the deployment's processes, or for a user who could start one."""
    key_id: str = ""
    """The id of the user's access token."""
    problem: str = ""
    """Why the caller has no role, and what to do about it."""
    scope: CloneScope | None = None


ROOT_KEY_PRINCIPAL: Final = Principal("the cluster's key pair", AccessRole.ADMINISTER)


def is_allowed(who: Principal, action: Action) -> bool:
    if action in (Action.GREET, Action.JOIN):
        return True
    if action is Action.SERVE:
        return who.is_own
    order = list(AccessRole)
    return who.right is not None and order.index(who.right) >= order.index(_NEEDS[action])


def denial_reason(who: Principal, action: Action, what: str) -> str:
    if who.right is None:
        return who.problem
    if action is Action.SERVE:
        return f"{what} is reserved for the deployment's own processes"
    needed, own = role_label(_NEEDS[action]), role_label(who.right)
    return f"{what} requires the role {needed}, but {who.name} has the role {own}"


def role_label(role: str) -> str:
    """Return the name under which users know a stored role."""
    return _LABELS.get(role, role)


def parse_role(text: str) -> AccessRole:
    name = text.strip().lower()
    for role in AccessRole:
        if name == _LABELS[role]:
            return role
    raise InvalidRequest(f"unknown role {text[:40]!r}: choose viewer, operator or admin")


_BY_ACTION: Final = {
    Action.LOOK: {
        "Control": "FindPoint GetClusters GetWriters GetEndpoints Status",
        "Clusters": "Describe GetRecords GetEvents",
        "Meter": "GetUsage GetSeries",
        "Operations": "ListOperations",
        "Regions": "CatchUp",
        "Upgrades": "GetUpgrade",
    },
    Action.OPERATE: {
        "Control": "SetWindow DeleteCluster Backtrack AddInstance Failover Drain RemoveNode Scrub SetWanted",
        "Clusters": "MakeCluster MakeSnapshot ChangeCluster MakeInstance ChangeInstance DropInstance PutEndpoint"
        " DropEndpoint ResetCluster PutRecords FetchSoftware MakeSnapshotAt AddReader DropReader PutEndpointAt"
        " MakeSecondary RenewClone ResetClusterFrom",
        "Capacities": "SetCapacity SetScaling",
        "Faults": "InjectFault ClearFaults CrashInstance",
        "Operations": "ClaimOperation CancelOperation",
        "Regions": "Switchover LimitLag Promote Leave",
        "Upgrades": "StartUpgrade CancelUpgrade",
    },
    Action.USE: {
        "Capacities": "Wake",
        "Clusters": "GetParameters GetPrepareScript",
        "Load": "GetLoad",
        "Operations": "ReportOperation",
    },
    Action.INSPECT: {"Rights": "ListTokens GetAudit", "Operations": "GetOperation"},
    Action.ADMINISTER: {
        "Control": "AddNode AcceptLoss SetCopies SetHistoryBudget Shutdown",
        "Backup": "SetBackup",
        "Clusters": "GetImport",
        "Operations": "StartOperation ScheduleRefresh",  # a worker logs in as the superuser
        "Restores": "Restore",
        "Regions": "Join",
        "Rights": "MakeToken RevokeToken",
        "Trust": "Certify SetRegionToken",
        "Machines": "MakeJoinToken Leave ChangeSettings Rotate",
    },
    Action.SERVE: {
        "Control": "OpenVolume GetVolume AddGroup",
        "Trust": "Renew CertifyEngine",
        "Rights": "GetKey Note ActFor",
        "Machines": "Report",
        "Council": "TakeSeat",
        "Capacities": "ReportGateway",
        "Faults": "CountEffects",
    },
    Action.MEET: {"Regions": "Meet"},
    Action.JOIN: {"Machines": "Join"},
    Action.GREET: {"Machines": "ClaimAddress"},
}

METHODS: Final = {
    f"{service}/{name}": action
    for action, services in _BY_ACTION.items()
    for service, names in services.items()
    for name in names.split()
}
"""The action of each method of the control port, as in "Control/Status"."""

REPEATED: Final = {"Machines/Join", "Machines/Leave"}
"""Changes that a caller repeats until they are complete, or that an unauthenticated client can request. They are
logged only when they finish."""

TOKEN: Final = re.compile(r"[0-9a-f]{40}(\.[0-9a-f]*)?")

KEY_PREFIX: Final = "SIXT"
"""The prefix of an access token's id. That id is also the token's access key ID for AWS's tools."""


def key_id_in(signature: str) -> str:
    """Return the user's access key ID that an AWS signature or an IAM token names; empty if it names another key."""
    found = re.search(rf"Credential=({KEY_PREFIX}[A-Z2-7]{{16}})", signature)
    return found[1] if found else ""


def key_id_of(token: str) -> str:
    return KEY_PREFIX + b32encode(_hash("id", token)[:10]).decode()


def digest_of(token: str) -> str:
    return _hash("check", token).hex()


def aws_secret_of(token: str) -> str:
    return _hash("aws", token).hex()[:40]


def clone_password_of(token: str, clone: str) -> str:
    """Derive a clone's password. It reveals neither the token nor the password of another clone."""
    return _hash(f"password of {clone}", token).hex()[:32]


def _hash(purpose: str, token: str) -> bytes:
    """Hash the token's secret, without the CA's hash that may follow it."""
    secret = token.strip().partition(".")[0]
    return hashlib.sha256(f"{purpose} {secret}".encode(errors="replace")).digest()
