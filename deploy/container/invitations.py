"""`python -m container.invitations ADDRESS...` issues a join token for each of these machines.

A machine finds its token in /invitations/ADDRESS. In Compose that directory is a shared volume. In Kubernetes it is
a mounted Secret, which only the API server can change.
"""

import json
import os
import ssl
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

from runtime.network.addresses import address_at
from runtime.objects.opening import write_privately

FOLDER: Final = Path("/invitations")
_SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_ANSWER_S: Final = 10.0


def may_found(address: str, machines: Sequence[str], invited: Path, answers: Callable[[str], bool]) -> bool:
    """Return True if this machine may create the deployment: only the first one may, and only if nothing shows that
    one exists."""
    return address == machines[0] and not any(invited.glob("[!.]*")) and not any(map(answers, machines[1:]))


def invite(addresses: Sequence[str]) -> None:
    """Issue and store a join token for each address. Raises OSError, or CalledProcessError with the message of
    `sixfold machines invite`."""
    tokens = {
        each: subprocess.run(["sixfold", "invite"], capture_output=True, text=True, check=True).stdout
        for each in addresses
    }
    if secret := os.environ.get("SIXFOLD_INVITATIONS_SECRET"):
        server = address_at(os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"]))
        add_to_secret(server, _SERVICE_ACCOUNT, secret, tokens)
    else:
        for address, token in tokens.items():
            write_privately(FOLDER / address, token.encode())
    print(f"Invited {', '.join(addresses)}.", flush=True)


def add_to_secret(server: str, account: Path, secret: str, values: Mapping[str, str]) -> None:
    """Add values to a Kubernetes Secret. `account` is the directory of the pod's service account. Raises OSError."""
    namespace, token = ((account / name).read_text().strip() for name in ("namespace", "token"))
    request = Request(
        f"https://{server}/api/v1/namespaces/{namespace}/secrets/{secret}",
        json.dumps({"stringData": values}).encode(),
        {"Authorization": f"Bearer {token}", "Content-Type": "application/merge-patch+json"},
        method="PATCH",
    )
    https = HTTPSHandler(context=ssl.create_default_context(cafile=account / "ca.crt"))
    build_opener(ProxyHandler({}), https).open(request, timeout=_ANSWER_S).close()


def explain(error: OSError | subprocess.CalledProcessError) -> str:
    if isinstance(error, OSError):
        return f"sixfold: store the invitations: {error}"
    return str(error.stderr).strip()


if __name__ == "__main__":
    if not sys.argv[1:] or any(each.startswith(("-", ".")) or "/" in each for each in sys.argv[1:]):
        sys.exit("usage: python -m container.invitations ADDRESS... (each as the machine's --listen has it)")
    try:
        invite(sys.argv[1:])
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(explain(error))
