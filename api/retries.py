"""Bounds the time for which Terraform repeats a failed request, because it shows the reason only when it gives up."""

import asyncio
import re
from collections.abc import Hashable
from typing import Final

from starlette.requests import Request

from api.errors import ApiError

RETRY_S_MAX: Final = 180.0
"""Within this time, a destroy removes a secondary cluster and its instances."""

_PAUSE_S_MAX: Final = 30.0
"""Terraform retries at least every 10 s, so a request after a longer pause belongs to another run."""

_ATTEMPTS_MAX: Final = 12
"""After a server error, the provider makes 25 attempts in about an hour. The first twelve take about three minutes."""

_refusals: Final[dict[Hashable, tuple[float, float]]] = {}
"""The times of the first and the latest refusal, for the resources with a recent one."""


def may_retry(resource: Hashable) -> bool:
    """Note a refusal, and return whether its message should have the words on which Terraform retries.

    A destroy may still be removing the obstacle. If it is not, Terraform would retry for up to 90 minutes.
    """
    now_s = asyncio.get_running_loop().time()
    for key in [key for key, (_, last_s) in _refusals.items() if now_s - last_s > _PAUSE_S_MAX]:
        del _refusals[key]
    first_s, _ = _refusals.pop(resource, (now_s, now_s))
    if now_s - first_s < RETRY_S_MAX:
        _refusals[resource] = first_s, now_s
    return resource in _refusals


def is_terraform(request: Request) -> bool:
    return "terraform-provider-aws" in request.headers.get("user-agent", "")


def status_for(request: Request, error: ApiError) -> int:
    """Return the error's HTTP status, or one that stops Terraform's retries of a lasting server error."""
    attempt = re.search(r"attempt=([0-9]{1,4})", request.headers.get("amz-sdk-request", ""))
    is_last = attempt and int(attempt[1]) >= _ATTEMPTS_MAX and is_terraform(request)
    return 400 if is_last and error.status >= 500 else error.status
