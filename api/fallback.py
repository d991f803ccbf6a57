"""Forwards the requests for other AWS services to the emulator of `up --aws-fallback`, such as moto.

A request chooses only the path, so nothing reaches another server.
"""

import asyncio
import http.client
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Final
from urllib.parse import unquote_plus

from starlette.requests import Request
from starlette.responses import Response

from api.arns import ACCOUNT
from api.control_client import ControlClient
from api.errors import ApiError
from cluster.security.roles import Action
from runtime.aws.fallback import FALLBACK_FILE, read_fallback
from runtime.aws.fallback_connection import ACCOUNT_HEADER, connection_to
from runtime.aws.signature import service_in

_SILENCE_S_MAX: Final = 50.0
_ANSWER_S_MAX: Final = 55.0
"""AWS's clients time out after a minute."""

_RESPONSE_BYTES_MAX: Final = 64 * 1024 * 1024
_CONCURRENT_MAX: Final = 16
_FORWARDED: Final = "x-sixfold-forwarded"

_OF_ONE_HOP: Final = frozenset(
    (
        "connection",
        "content-length",
        "date",
        "expect",
        "host",
        "keep-alive",
        "server",
        "te",
        "trailer",
        "proxy-authorization",
        "transfer-encoding",
        "upgrade",
        # The console has the same origin, so its session must stay out of the fallback's reach.
        "cookie",
        "set-cookie",
    )
)

_OWN_TYPE: Final = r"""\bType(?:Name)?["']?\s*:\s*["']?(AWS::(?:RDS|SecretsManager)::\w+)"""
_OWN_ARN: Final = r"(arn:aws:(?:rds|secretsmanager):[\w:!/-]+)"
_ABOUT_OWN_RESOURCES: Final = {
    "cloudformation": re.compile(rf"{_OWN_TYPE}|\b(rds:cluster:\w+)|(resolve:secretsmanager)"),
    "cloudcontrolapi": re.compile(rf"{_OWN_TYPE}|\b(rds:cluster:\w+)"),
    "backup": re.compile(_OWN_ARN),
    "tagging": re.compile(_OWN_ARN),
    "scheduler": re.compile(r"(aws-sdk:(?:rds|rdsdata|secretsmanager):\w+)"),
    "pi": re.compile(r'"ServiceType"\s*:\s*"(RDS)"'),
}
"""By signing name, the services that act on the resources of other services, and how a request names one of Sixfold's.

The emulator would report success, and use its own RDS or Secrets Manager.
"""
_TEMPLATE_ELSEWHERE: Final = re.compile(r"\bTemplateURL\b|AWS::Include|AWS::Serverless::Application")


def check_takes_effect(service: str, body: bytes) -> None:
    """Raise ApiError for a request that is about Sixfold's resources, on which the emulator cannot act."""
    if service not in _ABOUT_OWN_RESOURCES:
        return
    text = body.decode(errors="replace")
    if service == "cloudformation":
        text = unquote_plus(text)
        if _TEMPLATE_ELSEWHERE.search(text):
            raise ApiError(
                "InvalidAction",
                "Sixfold cannot check a template at a URL for RDS resources, which the fallback would only pretend"
                " to create. Create those with Terraform or the AWS CLI. If the template has none, send it to"
                " the fallback directly, with AWS_ENDPOINT_URL_CLOUDFORMATION",
            )
    if found := _ABOUT_OWN_RESOURCES[service].search(text):
        raise ApiError(
            "InvalidAction",
            f"{service} can run only at the fallback, where {found[found.lastindex or 0][:200]} would not refer to Sixfold."
            " Use Sixfold's own APIs for that, for example with Terraform or the AWS CLI",
        )


class Fallback:
    """The emulator that answers what Sixfold does not. `folder` is the API server's directory."""

    def __init__(self, folder: Path) -> None:
        self._file = folder / FALLBACK_FILE
        self._threads = ThreadPoolExecutor(_CONCURRENT_MAX, "fallback")
        """Long polls must not occupy the threads that other requests need."""

    async def forward(self, control: ControlClient, request: Request, body: bytes, what: str) -> Response:
        """Return the emulator's response. `what` names the service or the action for errors and the audit log."""
        await asyncio.to_thread(check_takes_effect, service_in(request.headers["authorization"]), body)
        if not (url := await self._url()):
            raise ApiError(
                "InvalidAction",
                f"Sixfold does not support {what}. To forward it to moto or LocalStack, start the deployment"
                " with `sixfold up --aws-fallback URL`",
            )
        await control.admit(Action.ADMINISTER, f"forwarding {what}")
        if _FORWARDED in request.headers:
            raise ApiError(
                "InvalidAction", "--aws-fallback leads to Sixfold: give the URL of moto or LocalStack"
            )
        try:
            async with asyncio.timeout(_ANSWER_S_MAX):
                return await asyncio.get_running_loop().run_in_executor(
                    self._threads, _ask, url, request, body
                )
        except (OSError, http.client.HTTPException) as error:
            raise ApiError(
                "ServiceUnavailable",
                f"the fallback at {url} did not answer ({error or 'timeout'}): check that it runs",
                503,
            ) from None

    async def _url(self) -> str:
        try:
            return await asyncio.to_thread(read_fallback, self._file)
        except (OSError, ValueError) as error:
            raise ApiError("InvalidAction", f"{error}. Give `sixfold up --aws-fallback URL` again") from None


def _ask(url: str, request: Request, body: bytes) -> Response:
    headers = {name: value for name, value in request.headers.items() if name not in _OF_ONE_HOP}
    headers |= {_FORWARDED: "1", ACCOUNT_HEADER: ACCOUNT}
    with closing(connection_to(url, _SILENCE_S_MAX)) as connection:
        connection.request(request.method, _target(request), body, headers)
        reply = connection.getresponse()
        content = reply.read(_RESPONSE_BYTES_MAX + 1)
    if len(content) > _RESPONSE_BYTES_MAX:
        raise ApiError(
            "InvalidAction", f"the response exceeds {_RESPONSE_BYTES_MAX} bytes: ask the fallback directly"
        )
    if reply.length:
        raise http.client.IncompleteRead(b"", reply.length)
    omitted = _OF_ONE_HOP - {"content-length"} if request.method == "HEAD" else _OF_ONE_HOP
    kept = {name.lower(): value for name, value in reply.getheaders() if name.lower() not in omitted}
    return Response(content, reply.status, kept)


def _target(request: Request) -> str:
    """Return the path and the query. A whole URL is rejected, because a proxy would take it as an address."""
    path, query = (request.scope[name].decode("latin-1") for name in ("raw_path", "query_string"))
    if not path.startswith("/"):
        raise ApiError("InvalidAction", "the request's path must begin with /")
    return f"{path}?{query}" if query else str(path)
