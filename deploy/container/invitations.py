"""`python -m container.invitations ADDRESS...` issues a join token for each of these machines.

A machine finds its token in /invitations/ADDRESS. In Compose that directory is a shared volume. In Kubernetes it is
a mounted Secret, which only the API server can change.
"""

import json
import os
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from container.api_server import ApiServer
from runtime.objects.opening import write_privately

FOLDER: Final = Path("/invitations")
_ANSWER_S: Final = 10.0


def may_found(address: str, machines: Sequence[str], invited: Path, answers: Callable[[str], bool]) -> bool:
    """Return True if this machine may create the deployment: only the first one may, and only if nothing shows that
    one exists."""
    return address == machines[0] and not any(invited.glob("[!.]*")) and not any(map(answers, machines[1:]))


def invite(addresses: Sequence[str]) -> None:
    """Issue and store a join token for each address. Raises OSError, or CalledProcessError with the message of
    `sixfold machines invite`."""
    tokens = {
        each: subprocess.run(
            ["sixfold", "machines", "invite"], capture_output=True, text=True, check=True
        ).stdout
        for each in addresses
    }
    if secret := os.environ.get("SIXFOLD_INVITATIONS_SECRET"):
        add_to_secret(ApiServer.of_pod(), secret, tokens)
    else:
        for address, token in tokens.items():
            write_privately(FOLDER / address, token.encode())
    print(f"Invited {', '.join(addresses)}.", flush=True)


def add_to_secret(server: ApiServer, secret: str, values: Mapping[str, str]) -> None:
    """Add values to a Kubernetes Secret. Raises OSError."""
    server.open(f"secrets/{secret}", _ANSWER_S, patch=json.dumps({"stringData": values}).encode()).close()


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
