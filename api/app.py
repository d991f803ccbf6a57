"""Leads each request to its service: a signed one by the service that it was signed for, all others to the console."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.types import ASGIApp, Receive, Scope, Send

from api import cloudwatch, secrets
from api.console.routes import BrowserConsole
from api.data.service import DataApi
from api.errors import ApiError, from_plane
from api.plane import Plane
from api.query import error_xml
from api.rds import dispatch
from runtime import events
from runtime.aws_signature import BadSignature, KeyPair, Signed, check_request
from volume.errors import VolumeError

log = events.get_logger("api")

BODY_BYTES_MAX: Final = 4 * 1024 * 1024
BODY_S_MAX: Final = 30.0

SignedService = Callable[[Request, bytes, Signed], Awaitable[Response]]
"""Gets a request whose signature is valid. It may raise ApiError and VolumeError."""


def make_app(plane: Plane, keys: KeyPair) -> Starlette:
    console = BrowserConsole(plane, read_body)
    services: dict[str, SignedService] = {
        "console": console.new_code,
        "monitoring": partial(cloudwatch.answer, plane),
        "rds": partial(dispatch.answer, plane),
        "rds-data": DataApi(plane).answer,
        "secretsmanager": partial(secrets.answer, plane),
    }
    return Starlette(routes=console.routes(), middleware=[Middleware(_SignedRequests, keys, services)])


class _SignedRequests:
    def __init__(self, others: ASGIApp, keys: KeyPair, services: dict[str, SignedService]) -> None:
        self._others = others
        self._keys = keys
        self._services = services

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http" and _is_for_aws(request := Request(scope, receive)):
            await (await self._answer(request))(scope, receive, send)
        else:
            await self._others(scope, receive, send)

    async def _answer(self, request: Request) -> Response:
        try:
            body = await read_body(request)
            signed = self._check(request, body)
            if signed.service not in self._services:
                known = ", ".join(self._services)
                raise ApiError("InvalidAction", f"Sixfold does not offer {signed.service}, only {known}")
            return await self._services[signed.service](request, body, signed)
        except ApiError as error:
            return error_response(request, error)
        except VolumeError as error:
            return error_response(request, from_plane(error))
        except Exception:
            log.exception("request.failed")
            return error_response(request, ApiError("InternalFailure", "a bug: see api/log/api.log", 500))

    def _check(self, request: Request, body: bytes) -> Signed:
        if "authorization" not in request.headers:
            raise ApiError("MissingAuthenticationToken", "sign the request with the cluster's key pair", 403)
        path, query = (request.scope[name].decode("latin-1") for name in ("raw_path", "query_string"))
        try:
            return check_request(
                self._keys, request.method, path, query, request.headers.items(), body, time.time()
            )
        except BadSignature as error:
            raise ApiError(error.code, str(error), 403) from None


def _is_for_aws(request: Request) -> bool:
    is_signed = request.headers.get("authorization", "").startswith("AWS")
    return is_signed or (request.method, request.scope["path"]) == ("POST", "/")


async def read_body(request: Request, bytes_max: int = BODY_BYTES_MAX) -> bytes:
    """Raises ApiError as soon as the body is known to be too large, or if it takes too long."""
    too_large = ApiError("RequestEntityTooLarge", f"a request has at most {bytes_max} bytes", 413)
    if int(request.headers.get("content-length", 0)) > bytes_max:
        raise too_large
    body = bytearray()
    try:
        async with asyncio.timeout(BODY_S_MAX):
            async for chunk in request.stream():
                body += chunk
                if len(body) > bytes_max:
                    raise too_large
    except (TimeoutError, ClientDisconnect):
        raise ApiError(
            "RequestTimeout", f"the request did not arrive within {BODY_S_MAX:.0f} s", 408
        ) from None
    return bytes(body)


def error_response(request: Request, error: ApiError) -> Response:
    """The error in the request's protocol: XML for a form, else JSON."""
    if request.headers.get("content-type", "").startswith("application/x-www-form-urlencoded"):
        return Response(error_xml(error), error.status, media_type="text/xml")
    content = {"__type": error.code, "message": error.message}
    return JSONResponse(content, error.status, {"x-amzn-ErrorType": error.code})
