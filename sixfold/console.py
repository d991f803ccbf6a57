"""`sixfold console`: gets a one-time code from the api process, and opens the link that contains it.

Every user of a machine can read a browser's command line. So the browser gets a private file that leads to the link.
The code stands after the link's `#`, which browsers do not send.
"""

import html
import json
import os
import subprocess
import sys
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Annotated, Final

import typer

from launcher.local_cluster import ClusterFolder
from runtime.aws_signature import KEY_FILE, REGION, KeyPair, read_key_pair
from runtime.objects import write_privately
from sixfold.api_access import url_of
from sixfold.errors import CommandFailed
from sixfold.hints import command
from sixfold.options import DEFAULT_DIR, Dir

ANSWER_S_MAX: Final = 30.0
"""The api process loads its libraries when its first client comes."""


def console(
    dir: Dir = DEFAULT_DIR,
    only_print: Annotated[
        bool, typer.Option("--print", help="Print only the link; open no browser.")
    ] = False,
) -> None:
    """Open the console in a browser, with a link that works once."""
    folder = ClusterFolder(dir)
    processes = folder.load().of_role("api")
    if not processes:
        raise CommandFailed("this cluster has no console yet: `sixfold down` and `sixfold up` add it")
    own = folder.data_dir(processes[0].id)
    try:
        link, valid_s = _new_link(url_of(processes[0].address), read_key_pair(own / KEY_FILE))
    except (ConnectionError, TimeoutError, HTTPException, FileNotFoundError) as error:
        raise CommandFailed(f"the console does not answer: `{command('up', dir=dir)}` starts it") from error
    except ValueError as error:
        raise CommandFailed(str(error)) from error
    if not only_print:
        lead = "If no browser opens, use" if _open_browser(own / "console.html", link) else "Open"
        typer.echo(f"{lead} this link. It works once, within {valid_s // 60} minutes:")
    typer.echo(link)


def _new_link(url: str, keys: KeyPair) -> tuple[str, int]:
    """The link, and for how many seconds it works. It has an IP address, since the console refuses host names."""
    # Imported only here, so that `sixfold --help` starts quickly.
    from botocore.auth import SigV4Auth
    from botocore.awsrequest import AWSRequest
    from botocore.credentials import Credentials

    request = AWSRequest("POST", f"{url}/")
    SigV4Auth(Credentials(keys.id, keys.secret), "console", REGION).add_auth(request)
    connection = HTTPConnection(url.removeprefix("http://"), timeout=ANSWER_S_MAX)
    try:
        connection.request("POST", "/", headers=dict(request.headers))
        host, port = connection.sock.getpeername()[:2]
        response = connection.getresponse()
        if response.status != 200:
            raise CommandFailed(
                f"{url} does not take this folder's key pair (HTTP {response.status}):"
                " another cluster may have the port, or the key file is newer than the api process"
            )
        answer = json.load(response)
    finally:
        connection.close()
    host = f"[{host}]" if ":" in host else host
    return f"http://{host}:{port}/#code={answer['code']}", answer["valid_s"]


def _open_browser(file: Path, link: str) -> bool:
    """False if there is no desktop. A browser for the terminal could not show the console."""
    if not any(map(os.environ.get, ("BROWSER", "DISPLAY", "WAYLAND_DISPLAY"))):
        return False
    write_privately(file, f'<meta http-equiv="refresh" content="0;url={html.escape(link)}">'.encode())
    # In a process of its own, since Python's webbrowser waits for some browsers to end.
    words = [sys.executable, "-P", "-m", "webbrowser", "-t", file.as_uri()]
    quiet = subprocess.DEVNULL
    subprocess.Popen(words, stdin=quiet, stdout=quiet, stderr=quiet, start_new_session=True)
    return True
