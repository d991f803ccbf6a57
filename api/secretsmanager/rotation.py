"""Rotates managed master passwords, and generates passwords. The control plane runs the scheduled rotations."""

import re
import secrets
import string
import time
from dataclasses import replace
from typing import Final

from api.control_client import ControlClient
from api.rds.cluster.failover import wait_until
from api.rds.cluster.regions import HAS_PRIMARYS_PASSWORDS, is_secondary
from api.rds.inventory import read_inventory
from api.records import ApiRecord, Fields, pick, put_records
from api.schedules import schedule_record, with_schedule
from api.secretsmanager.store import invalid_parameter, invalid_request, live_secret
from api.secretsmanager.versions import version_id_in
from cluster.scheduling.expressions import next_time_s
from cluster.scheduling.schedules import Job, Schedule
from cluster.security.secret_versions import PASSWORD_BYTES, versions_of, with_password
from proto import clusters_pb2 as pb
from volume.errors import InvalidRequest

_SCHEDULE: Final = "rotation"
_USUAL_RULES: Final = {"AutomaticallyAfterDays": 7}
_DAYS_MAX: Final = 1000
_PASSWORD_LENGTH_MAX: Final = 4096
_CHARACTERS: Final = {
    "ExcludeLowercase": string.ascii_lowercase,
    "ExcludeUppercase": string.ascii_uppercase,
    "ExcludeNumbers": string.digits,
    "ExcludePunctuation": string.punctuation,
}


async def rotate_secret(control: ControlClient, given: Fields) -> Fields:
    """Set the schedule, and by default also rotate now. The response waits until the instances have the password."""
    secret, id, now_s = await live_secret(control, given), version_id_in(given), time.time()
    _check_managed(secret, given)
    answer = pick(secret.fields, "ARN", "Name")
    if any(each["VersionId"] == id for each in versions_of(secret.fields)):  # this is a retry
        return answer | {"VersionId": id}
    rules = given.get("RotationRules") or secret.fields.get("RotationRules", _USUAL_RULES)
    schedule = _schedule(secret, rules, now_s)
    fields = secret.fields | {
        "RotationEnabled": True,
        "RotationRules": rules,
        "NextRotationDate": schedule.next_s,
    }
    request = pb.ChangeClusterRequest(name=secret.cluster)
    if given.get("RotateImmediately", True):
        cluster = (await read_inventory(control)).clusters[secret.cluster]
        if await is_secondary(control, cluster):
            raise invalid_request(f"{cluster.name} {HAS_PRIMARYS_PASSWORDS}.")
        request.password = secrets.token_urlsafe(PASSWORD_BYTES)
        fields = with_password(fields, id, cluster.options.admin.user, request.password, now_s)
    record = with_schedule(await schedule_record(control, secret.cluster, _SCHEDULE), schedule)
    request.record.extend([replace(secret, fields=fields).saved(), record.saved()])
    await control.change(request)
    await wait_until(lambda: control.has_applied(secret.cluster))
    return answer | {"VersionId": fields["VersionId"]}


def _check_managed(secret: ApiRecord, given: Fields) -> None:
    of_others = ("RotationLambdaARN", "ExternalSecretRotationRoleArn", "ExternalSecretRotationMetadata")
    if not secret.cluster or any(given.get(name) for name in of_others):
        raise invalid_request(
            "Sixfold runs no rotation functions, so it rotates only the secret of a cluster with"
            " ManageMasterUserPassword. Change any other secret with PutSecretValue."
        )


def _schedule(secret: ApiRecord, rules: Fields, now_s: float) -> Schedule:
    """Build the schedule. A rotation runs at the start of its window, so it meets every Duration."""
    days = rules.get("AutomaticallyAfterDays", 1)
    if len(pick(rules, "AutomaticallyAfterDays", "ScheduleExpression")) != 1 or not 1 <= days <= _DAYS_MAX:
        raise invalid_parameter(
            f"Give either AutomaticallyAfterDays from 1 to {_DAYS_MAX}, or ScheduleExpression."
        )
    if not re.fullmatch(r"[0-9]+h", rules.get("Duration", "1h")):
        raise invalid_parameter("Duration is a number of hours, such as 3h.")
    expression = rules.get("ScheduleExpression", f"rate({days} days)")
    try:
        next_s = next_time_s(expression, now_s, from_midnight=True)
    except InvalidRequest as error:
        raise invalid_parameter(str(error)) from None
    return Schedule(_SCHEDULE, Job.ROTATE_PASSWORD, expression, next_s, secret=secret.key)


async def cancel_rotate_secret(control: ControlClient, given: Fields) -> Fields:
    secret = await live_secret(control, given)
    if secret.fields.get("RotationEnabled"):
        fields = pick(secret.fields, *secret.fields.keys() - {"RotationEnabled", "NextRotationDate"})
        schedule = await schedule_record(control, secret.cluster, _SCHEDULE)
        await put_records(control, replace(secret, fields=fields).saved(), schedule.removed())
    return pick(secret.fields, "ARN", "Name")


async def get_random_password(control: ControlClient, given: Fields) -> Fields:
    excluded, length = set(given.get("ExcludeCharacters", "")), given.get("PasswordLength", 32)
    kinds = [sorted(set(each) - excluded) for name, each in _CHARACTERS.items() if not given.get(name)]
    kinds = [each for each in kinds if each]
    allowed = [character for each in kinds for character in each]
    allowed += [" "] if given.get("IncludeSpace") and " " not in excluded else []
    chosen = [secrets.choice(each) for each in kinds if given.get("RequireEachIncludedType", True)]
    if not allowed or not max(1, len(chosen)) <= length <= _PASSWORD_LENGTH_MAX:
        raise invalid_parameter(
            f"Allow some characters, and give a PasswordLength from {max(1, len(chosen))} to {_PASSWORD_LENGTH_MAX}."
        )
    chosen += [secrets.choice(allowed) for _ in range(length - len(chosen))]
    secrets.SystemRandom().shuffle(chosen)
    return {"RandomPassword": "".join(chosen)}
