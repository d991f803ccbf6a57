"""The versions in a secret's API record. The API adds versions, and so does the scheduler when it rotates. Pure.

The record itself has the fields of the current version, which is all that earlier releases have stored.
"""

import json
from collections.abc import Collection
from typing import Any, Final

Fields = dict[str, Any]

CURRENT: Final = "AWSCURRENT"
PREVIOUS: Final = "AWSPREVIOUS"
VALUES: Final = ("SecretString", "SecretBinary")
PASSWORD_BYTES: Final = 21
"""The random bytes in a managed password."""

_OTHERS: Final = "OtherVersions"
_DATE: Final = "VersionCreatedDate"
_OF_A_VERSION: Final = ("VersionId", "VersionStages", _DATE, *VALUES)
_UNLABELLED_MAX: Final = 100
_UNLABELLED_LENGTH_MAX: Final = 32 * 1024
"""The oldest versions without a stage are dropped beyond these limits."""


def versions_of(secret: Fields) -> list[Fields]:
    """Return the versions, each with VersionId, VersionStages, VersionCreatedDate and its value."""
    others = list(secret.get(_OTHERS, []))
    if "VersionId" not in secret:
        return others
    usual = {"VersionStages": [CURRENT], _DATE: secret.get("LastChangedDate", secret["CreatedDate"])}
    return [*others, usual | {name: secret[name] for name in _OF_A_VERSION if name in secret}]


def with_version(secret: Fields, id: str, value: Fields, stages: Collection[str], now_s: float) -> Fields:
    """Add a version, and move the stages to it. The first version always becomes the current one."""
    versions = [*versions_of(secret), value | {"VersionId": id, "VersionStages": [], _DATE: now_s}]
    for stage in sorted({*stages, CURRENT} if len(versions) == 1 else stages):
        versions = _moved(versions, stage, id)
    return _stored(secret, versions, now_s)


def with_stage(secret: Fields, stage: str, id: str, now_s: float) -> Fields:
    """Move a stage to a version. An empty `id` removes the stage."""
    return _stored(secret, _moved(versions_of(secret), stage, id), now_s)


def with_password(secret: Fields, id: str, user: str, password: str, now_s: float) -> Fields:
    """Add the version for a new managed password."""
    value = {"SecretString": json.dumps({"username": user, "password": password})}
    rotated = {"LastRotatedDate": now_s} if "VersionId" in secret else {}
    return with_version(secret, id, value, [CURRENT], now_s) | rotated


def _moved(versions: list[Fields], stage: str, id: str) -> list[Fields]:
    before = next((each["VersionId"] for each in versions if stage in each["VersionStages"]), id)
    if stage == CURRENT and before != id:
        versions = _moved(versions, PREVIOUS, before)
    result = []
    for each in versions:
        stages = [name for name in each["VersionStages"] if name != stage]
        result.append(each | {"VersionStages": [*stages, stage] if each["VersionId"] == id else stages})
    return result


def _stored(secret: Fields, versions: list[Fields], now_s: float) -> Fields:
    unlabelled = sorted((it for it in versions if not it["VersionStages"]), key=lambda it: it[_DATE])
    unlabelled = unlabelled[-_UNLABELLED_MAX:]
    while len(json.dumps(unlabelled)) > _UNLABELLED_LENGTH_MAX:
        del unlabelled[0]
    current = next((each for each in versions if CURRENT in each["VersionStages"]), {})
    others = [*unlabelled, *(each for each in versions if each["VersionStages"] and each is not current)]
    own = {name: value for name, value in secret.items() if name not in _OF_A_VERSION}
    return own | current | {_OTHERS: others, "LastChangedDate": now_s}
