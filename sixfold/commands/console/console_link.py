"""Gets a one-time code of the web console from the API server, and opens the link that contains it.

Every user of a machine can read a browser's command line, so the browser gets a private file that redirects
to the link. The code is in the URL fragment, which browsers do not send.
"""

import asyncio
import html
import json
import os
import ssl
import subprocess
import sys
import tempfile
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Final

from clients.deployment.access import control_address, token_in_environment
from clients.deployment.control_client import ControlClient
from clients.deployment.sql_target import is_taken
from clients.reporting import command
from cluster.errors import CommandFailed
from cluster.security.roles import KEY_PREFIX, aws_secret_of, key_id_of
from runtime import pids
from runtime.aws.signature import KEY_FILE, REGION, AccessKey, read_access_key
from runtime.data_directory import DataDirectory
from runtime.deployment import wrong_deployment
from runtime.network.addresses import address_at, host_and_port, is_loopback
from runtime.objects.opening import write_privately
from runtime.rpc.tls_by_token import TlsByToken
from runtime.tls.directory import SHARED_NAME
from sixfold.local.api_access import parse_api, url_of
from sixfold.options import Deployment

RESPONSE_TIMEOUT_S: Final = 30.0
"""This is generous because the API server imports its libraries when its first client connects."""


def console_link(deployment: Deployment, api: str | None) -> tuple[str, int]:
    """Return a new link, and its lifetime in seconds. Raises CommandFailed."""
    data_dir, token = deployment.data_dir, token_in_environment() if deployment.control else ""
    if deployment.control and not token:
        raise CommandFailed(
            "without a data directory, the console needs an access token in SIXFOLD_TOKEN: see `sixfold tokens`"
        )
    url = url_of(parse_api(api) if api else _api_address(data_dir, deployment.control))
    try:
        if token:
            keys = AccessKey(key_id_of(token), aws_secret_of(token))
        else:
            keys = read_access_key(data_dir.data_dir("api") / KEY_FILE)
        tls = _tls_for(url, control_address(*deployment).address, token) if token else None
        return _new_link(url, keys, tls)
    except PermissionError as error:
        raise CommandFailed(
            "the deployment belongs to another user: use --control, with an access token in SIXFOLD_TOKEN"
        ) from error
    except (ConnectionError, TimeoutError, HTTPException, FileNotFoundError) as error:
        if deployment.control:
            raise CommandFailed(
                f"the console is unreachable at {url}. It listens on loopback unless `sixfold up --api`"
                " set another address: open a tunnel to it, and pass the tunnel's local address with --api"
            ) from error
        raise CommandFailed(
            f"the console is not responding: start it with `{command('up', dir=deployment.dir)}`"
        ) from error
    except ValueError as error:
        raise CommandFailed(str(error)) from error


def _api_address(data_dir: DataDirectory, control: str | None) -> str:
    if control:
        where = control_address(data_dir.path, control)
        with ControlClient(where) as client:
            found = [each.address for each in client.status().processes if each.role == "api"]
        if not found:
            raise CommandFailed("the control plane knows no API server: specify one with --api HOST:PORT")
        return address_at(host_and_port(where.address.split(",")[0])[0], host_and_port(found[0])[1])
    processes = data_dir.load().of_role("api")
    if not processes:
        raise CommandFailed(
            "this deployment has no console yet: add it by running `sixfold down` and `sixfold up`"
        )
    if pids.search(data_dir, processes[0].id) is None and is_taken(processes[0].address):
        # A copy of a data directory has the same access key as its original.
        raise wrong_deployment(processes[0].address)
    return processes[0].address


def _tls_for(url: str, control: str, token: str) -> ssl.SSLContext | None:
    """Return the context for a console on another machine, if the token names a CA."""
    if "." not in token or is_loopback(host_and_port(url.removeprefix("http://"))[0]):
        return None
    return asyncio.run(TlsByToken(token).client_context(control.split(",")[0]))


def _new_link(url: str, keys: AccessKey, tls: ssl.SSLContext | None) -> tuple[str, int]:
    """Return the link and its lifetime in seconds. It uses an IP address, because the console rejects host
    names.
    """
    # Imported only here, so that `sixfold --help` starts quickly.
    from botocore.auth import SigV4Auth
    from botocore.awsrequest import AWSRequest
    from botocore.credentials import Credentials

    request = AWSRequest("POST", f"{url}/")
    SigV4Auth(Credentials(keys.id, keys.secret), "console", REGION).add_auth(request)
    with closing(HTTPConnection(url.removeprefix("http://"), timeout=RESPONSE_TIMEOUT_S)) as connection:
        if tls:
            connection.connect()
            connection.sock = tls.wrap_socket(connection.sock, server_hostname=SHARED_NAME)
        connection.request("POST", "/", headers=dict(request.headers))
        host, port = connection.sock.getpeername()[:2]
        response = connection.getresponse()
        if response.status != 200 and keys.id.startswith(KEY_PREFIX):
            raise CommandFailed(json.load(response).get("message", f"{url} rejected the access token"))
        if response.status != 200:
            raise CommandFailed(
                f"{url} rejected this data directory's access key (HTTP {response.status}): another"
                " deployment may be using the port, or the key file changed after the API server started"
            )
        body = json.load(response)
    return f"{'https' if tls else 'http'}://{address_at(host, port)}/#code={body['code']}", body["valid_s"]


def open_browser(folder: Path | None, link: str) -> bool:
    """Open the link.

    Return False if there is no desktop, because a text browser could not show the console.
    """
    if not any(map(os.environ.get, ("BROWSER", "DISPLAY", "WAYLAND_DISPLAY"))):
        return False
    file = (folder or Path(tempfile.mkdtemp(prefix="sixfold-"))) / "console.html"
    write_privately(file, f'<meta http-equiv="refresh" content="0;url={html.escape(link)}">'.encode())
    # This uses a subprocess, because Python's webbrowser waits for some browsers to exit.
    args = [sys.executable, "-P", "-m", "webbrowser", "-t", file.as_uri()]
    quiet = subprocess.DEVNULL
    subprocess.Popen(args, stdin=quiet, stdout=quiet, stderr=quiet, start_new_session=True)
    return True
