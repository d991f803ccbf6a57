"""The console's HTTP routes: static files, sign-in, sign-out and actions.

The static files reveal nothing about the deployment. Every other request is a JSON POST, and needs a session
or a one-time code.
"""

import json
import re
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route

from api.client_networks import check_network
from api.console.actions import perform
from api.console.sessions import CODE_S, SESSION_S, ConsoleSession, ConsoleSessions
from api.control_client import Caller, ControlClient
from api.errors import ApiError, invalid
from cluster.security.roles import Principal
from runtime import logs
from runtime.aws.signature import BadSignature, SignatureScope
from volume.errors import DeadlineExceeded, LsnCollected, NotAllowed, PeerUnavailable, VolumeError
from volume.ids import MAIN_VOLUME

log = logs.get_logger("console")

REQUEST_BYTES_MAX: Final = 256 * 1024

_STATIC: Final = Path(__file__).with_name("static")
_TYPES: Final = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
_HEADERS: Final = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self';"
    " connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none';"
    " require-trusted-types-for 'script'",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cache-Control": "no-store",
}
_HOST: Final = re.compile(r"(?:\[(?P<v6>[0-9a-f:]+)\]|(?P<name>[\w.-]+))(?::(?P<port>\d{1,5}))?", re.ASCII)
_LOOPBACK: Final = ("localhost", "127.0.0.1", "::1")

_Handler = Callable[[Request], Awaitable[Response]]


class BrowserConsole:
    """The HTTP handlers of the web console."""

    def __init__(self, control: ControlClient, read_body: Callable[[Request, int], Awaitable[bytes]]) -> None:
        self._control = control
        self._read_body = read_body
        self._sessions = ConsoleSessions()
        self._files = {
            str(path.relative_to(_STATIC)): (path.read_bytes(), _TYPES[path.suffix])
            for path in _STATIC.rglob("*")
            if path.suffix in _TYPES
        }

    def routes(self) -> list[BaseRoute]:
        guarded = partial(_guarded, self._control)
        return [
            Route("/", guarded(self._file)),
            Route("/console/sign-in", guarded(self._sign_in), methods=["POST"]),
            Route("/console/sign-out", guarded(self._sign_out), methods=["POST"]),
            Route("/console/do/{action}", guarded(self._perform_action), methods=["POST"]),
            Route("/console/{file:path}", guarded(self._file)),
        ]

    async def new_code(
        self, control: ControlClient, request: Request, body: bytes, signed: SignatureScope
    ) -> Response:
        """Handle the signed service `console`: issue a one-time code with the role of the caller's access
        key.
        """
        return JSONResponse({"code": self._sessions.new_code(time.time(), control.who), "valid_s": CODE_S})

    async def _file(self, request: Request) -> Response:
        found = self._files.get(request.path_params.get("file", "index.html"))
        if found is None:
            raise ApiError("NotFound", "The console has no such file.", 404)
        return Response(found[0], media_type=found[1])

    async def _sign_in(self, request: Request) -> Response:
        session = self._sessions.begin(str((await self._fields(request)).get("code")), time.time())
        if session is None:
            await self._control.access.note(
                Principal(""), host_of(request), "console", "sign-in", "a wrong or old link"
            )
            raise ApiError("BadCode", "That link was already used, or has expired. Get a new one:", 401)
        response = JSONResponse({"proof": session.proof})
        response.set_cookie(
            _cookie_name(request),
            session.cookie,
            SESSION_S,
            httponly=True,
            samesite="strict",
            secure=request.scope["scheme"] == "https",
        )
        return response

    async def _sign_out(self, request: Request) -> Response:
        self._sessions.end(_session_of(request))
        response = JSONResponse({})
        response.delete_cookie(_cookie_name(request), httponly=True, samesite="strict")
        return response

    async def _perform_action(self, request: Request) -> Response:
        who = self._sessions.admits(_session_of(request), time.time())
        if who is None or not await self._is_token_valid(who, request):
            raise ApiError(
                "SignedOut", "This browser is not signed in. On a machine of the deployment, run:", 401
            )
        fields = await self._fields(request)
        control = replace(self._control, caller=Caller(who, host_of(request), "console"))
        return JSONResponse(await perform(control, request.path_params["action"], fields))

    async def _is_token_valid(self, who: Principal, request: Request) -> bool:
        """Return whether the session's access token is still valid, and end the session if it is not."""
        try:
            if who.key_id:
                await self._control.access.key_of(who.key_id)
        except BadSignature as error:
            self._sessions.end(_session_of(request))
            gone = Principal("", key_id=who.key_id)
            await self._control.access.note(gone, host_of(request), "console", "a request", str(error))
            return False
        return True

    async def _fields(self, request: Request) -> dict[str, Any]:
        body = await self._read_body(request, REQUEST_BYTES_MAX)
        try:
            fields = json.loads(body)
        except (ValueError, RecursionError):
            fields = None
        if not isinstance(fields, dict):
            raise invalid("The request must be a JSON object.")
        return fields


def host_of(request: Request) -> str:
    return request.client.host if request.client else ""


def _guarded(control: ControlClient, handler: _Handler) -> _Handler:
    """Wrap a handler to reject cross-site requests and clients outside the allowed networks of `main`, turn errors
    into responses, and add the security headers.
    """

    async def answer(request: Request) -> Response:
        try:
            _check_site(request)
            await check_network(control, host_of(request), MAIN_VOLUME)
            response = await handler(request)
        except Exception as error:
            status, message = _explained(error)
            response = JSONResponse({"error": message}, status)
        response.headers.update(_HEADERS)
        return response

    return answer


def _explained(error: Exception) -> tuple[int, str]:
    match error:
        case ApiError():
            return error.status, error.message
        case PeerUnavailable() | DeadlineExceeded():
            return 503, "The control plane is not responding. Start it with `sixfold up`."
        case NotAllowed():
            return 403, str(error)
        case LsnCollected():
            return 400, "That time is before the earliest restorable time."
        case VolumeError():
            return 400, str(error)
    log.exception("request.failed")
    return 500, "Internal error: see api/log/api.log in the data directory."


def _check_site(request: Request) -> None:
    """Reject foreign hosts and origins.

    Another site can point its DNS name at this address (DNS rebinding), so only IP addresses and localhost
    are accepted. The port is not checked, because a tunnel may change it.
    """
    host = request.headers.get("host", "").lower()
    found = _HOST.fullmatch(host)
    if found is None or (found["v6"] or found["name"]) not in (*_LOOPBACK, request.scope["server"][0]):
        raise ApiError("ForeignHost", "Open the console with the link that `sixfold console` prints.", 403)
    own = f"{request.scope['scheme']}://{host}"
    if request.headers.get("origin", own) != own:
        raise ApiError("ForeignOrigin", "The console rejects cross-site requests.", 403)


def _cookie_name(request: Request) -> str:
    """Return a cookie name that includes the port, because cookies ignore ports and two deployments may share
    a host.
    """
    found = _HOST.fullmatch(request.headers["host"].lower())
    assert found is not None
    return f"sixfold-{found['port'] or 80}"


def _session_of(request: Request) -> ConsoleSession:
    return ConsoleSession(
        request.cookies.get(_cookie_name(request), ""), request.headers.get("x-sixfold-proof", "")
    )
