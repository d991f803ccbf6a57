"""A third-party S3 server (moto) in this process, with injectable faults. Its keys are dummies."""

import logging
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlencode

from werkzeug.serving import make_server
from werkzeug.test import Client
from werkzeug.wrappers import Request, Response

from runtime.tls.certificates import make_ca, make_key, make_request, sign

KEY_ID, SECRET, TOKEN = "dummy-key-id", "dummy/secret+key", "dummy-session-token"
BUCKET = "s3://bucket"

_EMPTY_PAGE = (
    "<ListBucketResult><IsTruncated>true</IsTruncated>"
    "<NextContinuationToken>empty</NextContinuationToken></ListBucketResult>"
)


class S3Server:
    """The server, with one attribute for each fault."""

    def __init__(self, tls: ssl.SSLContext | None, host: str) -> None:
        from moto.moto_server.werkzeug_app import create_backend_app

        logging.getLogger("werkzeug").setLevel(logging.ERROR)
        self.refuses = 0
        """An HTTP status. The answer quotes the request's headers, as Amazon's does for a wrong signature."""
        self.loses_answers = False
        """A write happens, and the client gets an error."""
        self.conflicts = False
        """A write stores nothing, and gets the status 409."""
        self.empty_pages = False
        self.ignores_conditions = False
        self.delay_s = 0.0
        self.requests = 0
        self.authorization = ""
        """That header of the last request."""
        self.intercept: Callable[[Request], Response | None] | None = None
        """Called before each request. Its result, if any, is the answer."""
        self._moto = create_backend_app("s3")
        self._turn = threading.Lock()
        self.server = make_server(host, 0, Request.application(self._answer), threaded=True, ssl_context=tls)
        self.environment = {
            "AWS_ENDPOINT_URL_S3": f"{'https' if tls else 'http'}://{host}:{self.server.port}",
            "AWS_ACCESS_KEY_ID": KEY_ID,
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "AWS_SESSION_TOKEN": TOKEN,
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_REGION": "us-east-1",
        }
        assert Client(self._moto).put("/bucket").status_code == 200

    @property
    def url(self) -> str:
        return self.environment["AWS_ENDPOINT_URL_S3"]

    def client(self) -> Any:
        import boto3
        from botocore.config import Config

        session = boto3.Session(KEY_ID, SECRET, region_name="us-east-1")
        return session.client("s3", endpoint_url=self.url, config=Config(proxies={}))

    def _answer(self, request: Request) -> Response:
        self.requests += 1
        self.authorization = request.headers.get("Authorization", "")
        if self.intercept and (answer := self.intercept(request)):
            request.get_data()
            return answer
        time.sleep(self.delay_s)
        if self.refuses:
            request.get_data()
            return Response(f"<Error><Code>Refused</Code>{request.headers}</Error>", self.refuses)
        if self.conflicts and request.method == "PUT":
            request.get_data()
            return Response("<Error><Code>ConditionalRequestConflict</Code></Error>", 409)
        if self.empty_pages and "list-type" in request.args and "continuation-token" not in request.args:
            return Response(_EMPTY_PAGE)
        environ = dict(request.environ)
        if request.args.get("continuation-token") == "empty":
            query = urlencode([each for each in parse_qsl(environ["QUERY_STRING"]) if each[1] != "empty"])
            environ |= {"QUERY_STRING": query, "RAW_URI": f"{request.path}?{query}"}
        if self.ignores_conditions:
            environ.pop("HTTP_IF_NONE_MATCH", None)
        with self._turn:  # moto's conditional write is not atomic
            answer = Response.from_app(self._moto, environ, buffered=True)
        has_written = request.method == "PUT" and answer.status_code == 200
        return Response(status=500) if self.loses_answers and has_written else answer


@contextmanager
def s3_server(tls: ssl.SSLContext | None = None, host: str = "127.0.0.1") -> Iterator[S3Server]:
    """The servers of one process share their objects: give each test a path of its own."""
    s3 = S3Server(tls, host)
    thread = threading.Thread(target=s3.server.serve_forever, args=(0.02,))
    thread.start()
    try:
        yield s3
    finally:
        s3.server.shutdown()
        thread.join()


@contextmanager
def s3_with_private_ca(
    folder: Path, name: str = "127.0.0.1", age_s: float = 0, host: str = "127.0.0.1"
) -> Iterator[dict[str, str]]:
    """Serve HTTPS with a certificate for `name`, and yield the variables. AWS_CA_BUNDLE also holds the CA's key."""
    authority, key = make_ca("store", time.time() - age_s), make_key()
    certificate = sign(authority, make_request(key), "store", [name], time.time() - age_s, lifetime_s=600)
    (folder / "server.pem").write_text(certificate + key)
    (folder / "ca.pem").write_text(authority.key + authority.certificate)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(folder / "server.pem")
    with s3_server(tls, host) as s3:
        yield {**s3.environment, "AWS_CA_BUNDLE": str(folder / "ca.pem")}
