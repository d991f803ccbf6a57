"""Describes, filters and lists secrets and their versions."""

import re
from collections.abc import Callable, Iterable
from typing import Final, TypeVar

from api.control_client import ControlClient
from api.errors import ApiError
from api.records import Fields, pick
from api.secretsmanager.store import all_secrets, existing_secret, invalid_parameter, live_secret
from api.secretsmanager.versions import id_and_stages, value_of
from cluster.security.secret_versions import versions_of

Item = TypeVar("Item")

_DESCRIBED: Final = (
    "ARN",
    "Name",
    "Type",
    "Description",
    "KmsKeyId",
    "Tags",
    "OwningService",
    "CreatedDate",
    "LastChangedDate",
    "DeletedDate",
    "RotationEnabled",
    "RotationRules",
    "LastRotatedDate",
    "NextRotationDate",
)
_SORTED_BY: Final = {"name": "Name", "last-changed-date": "LastChangedDate"}
"""Any other order is that of creation. Sixfold does not record the last access."""

_RESULTS_MAX: Final = 100
_VALUES_MAX: Final = 20


def _described(secret: Fields, stages_field: str) -> Fields:
    stages = {
        each["VersionId"]: each["VersionStages"] for each in versions_of(secret) if each["VersionStages"]
    }
    usual = {"RotationEnabled": False, "LastChangedDate": secret["CreatedDate"]}
    return usual | pick(secret, *_DESCRIBED) | ({stages_field: stages} if stages else {})


async def describe_secret(control: ControlClient, given: Fields) -> Fields:
    return _described((await existing_secret(control, given)).fields, "VersionIdsToStages")


async def list_secrets(control: ControlClient, given: Fields) -> Fields:
    found = (_described(each, "SecretVersionsToStages") for each in await _matching(control, given))
    field = _SORTED_BY.get(given.get("SortBy", ""), "CreatedDate")
    return _paged(given, "SecretList", found, lambda each: _order(each[field], each["Name"]))


async def list_secret_version_ids(control: ControlClient, given: Fields) -> Fields:
    secret = (await existing_secret(control, given)).fields
    found: Iterable[Fields] = (
        id_and_stages(each)
        | {
            "CreatedDate": each["VersionCreatedDate"],
            "KmsKeyIds": [secret.get("KmsKeyId", "DefaultEncryptionKey")],
        }
        for each in versions_of(secret)
        if each["VersionStages"] or given.get("IncludeDeprecated")
    )
    page = _paged(given, "Versions", found, lambda each: _order(each["CreatedDate"], each["VersionId"]))
    return pick(secret, "ARN", "Name") | page


async def batch_get_secret_value(control: ControlClient, given: Fields) -> Fields:
    if ("SecretIdList" in given) == ("Filters" in given) or len(given.get("SecretIdList", [])) > _VALUES_MAX:
        raise invalid_parameter(f"Give either Filters, or a SecretIdList of at most {_VALUES_MAX} secrets.")
    page = {"Names": given.get("SecretIdList", [])}
    if "Filters" in given:
        names = (each["Name"] for each in await _matching(control, given))
        page = _paged(given, "Names", names, str, _VALUES_MAX)
    values, errors = [], []
    for name in page["Names"]:
        try:
            values.append(value_of((await live_secret(control, {"SecretId": name})).fields))
        except ApiError as error:
            errors.append({"SecretId": name, "ErrorCode": error.code, "Message": error.message})
    return {"SecretValues": values, "Errors": errors} | pick(page, "NextToken")


async def _matching(control: ControlClient, given: Fields) -> list[Fields]:
    return [
        each.fields
        for each in await all_secrets(control)
        if (given.get("IncludePlannedDeletion") or "DeletedDate" not in each.fields)
        and all(
            _passes(each.fields, it.get("Key", "all"), it.get("Values", []))
            for it in given.get("Filters", [])
        )
    ]


def _passes(secret: Fields, key: str, values: list[str]) -> bool:
    """A secret passes if it has one of the plain values, and none of those that begin with `!`."""
    wanted = [_has(secret, key, each) for each in values if not each.startswith("!")]
    unwanted = (_has(secret, key, each[1:]) for each in values if each.startswith("!"))
    return (any(wanted) or not wanted) and not any(unwanted)


def _has(secret: Fields, key: str, prefix: str) -> bool:
    texts = {
        "name": [secret["Name"]],
        "description": [secret.get("Description", "")],
        "tag-key": [each.get("Key", "") for each in secret.get("Tags", [])],
        "tag-value": [each.get("Value", "") for each in secret.get("Tags", [])],
        "owning-service": [secret.get("OwningService", "")],
    }
    if key == "all":
        text = " ".join(text for each in texts.values() for text in each)
        return any(
            all(any(word.startswith(part) for word in words) for part in _words(search))
            for words, search in ((_words(text), prefix), (_words(text.lower()), prefix.lower()))
        )
    if key == "description":
        return bool(texts[key][0].lower().startswith(prefix.lower()))
    return any(each.startswith(prefix) for each in texts.get(key, []))


def _words(text: str) -> list[str]:
    """Split a text as AWS does: `credsDatabase#892` has the words creds, database and 892."""
    return re.findall(r"\d+|[^\W\d_]+", re.sub(r"(?<=[a-z])(?=[A-Z])", " ", text).lower())


def _order(value: str | float, name: str) -> str:
    return name if isinstance(value, str) else f"{value:018.6f} {name}"


def _paged(
    given: Fields, name: str, items: Iterable[Item], key: Callable[[Item], str], most: int = _RESULTS_MAX
) -> Fields:
    """Return one page. The token is the last item's key, so a deletion between two pages skips no item."""
    size, token, backwards = (
        given.get("MaxResults", most),
        given.get("NextToken"),
        given.get("SortOrder") == "desc",
    )
    if not 1 <= size <= most:
        raise invalid_parameter(f"MaxResults must be from 1 to {most}.")
    rest = sorted(items, key=key, reverse=backwards)
    if token:
        rest = [each for each in rest if (key(each) < token if backwards else key(each) > token)]
    return {name: rest[:size]} | ({"NextToken": key(rest[size - 1])} if len(rest) > size else {})
