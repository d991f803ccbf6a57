"""Requests of a pod to Kubernetes' API server, as its service account."""

import os
import ssl
from http.client import HTTPResponse
from pathlib import Path
from typing import Final, NamedTuple
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

from runtime.network.addresses import address_at

_SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")


class ApiServer(NamedTuple):
    """The server's address, and the directory of the pod's service account."""

    address: str
    account: Path

    @classmethod
    def of_pod(cls) -> "ApiServer":
        host, port = os.environ["KUBERNETES_SERVICE_HOST"], os.environ["KUBERNETES_SERVICE_PORT"]
        return cls(address_at(host, int(port)), _SERVICE_ACCOUNT)

    def open(self, resource: str, timeout_s: float, *, patch: bytes | None = None) -> HTTPResponse:
        """Get or patch a resource in the pod's namespace. Raises OSError."""
        namespace, token = ((self.account / name).read_text().strip() for name in ("namespace", "token"))
        request = Request(
            f"https://{self.address}/api/v1/namespaces/{namespace}/{resource}",
            patch,
            {"Authorization": f"Bearer {token}", "Content-Type": "application/merge-patch+json"},
            method="PATCH" if patch else None,
        )
        https = HTTPSHandler(context=ssl.create_default_context(cafile=self.account / "ca.crt"))
        response: HTTPResponse = build_opener(ProxyHandler({}), https).open(request, timeout=timeout_s)
        return response
