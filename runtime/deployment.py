"""The deployment ID, which stops commands and processes from acting on another deployment that uses the same ports.

On loopback, the ID comes from the data directory (runtime/data_directory.py). A client sends it on each connection,
and a server with a different ID rejects the client. A peer without an ID, such as `--control`, is
not checked. On several machines, the certificate authority identifies the deployment, and TLS verifies it.
"""

import argparse
from typing import Final

from volume.errors import WrongDeployment

ID_METHOD: Final = "/sixfold.runtime.Streams/DeploymentId"
"""The RPC method that returns a server's deployment ID, or an empty reply if it has none."""

ID_LENGTH: Final = 16


def wrong_deployment(address: str) -> WrongDeployment:
    return WrongDeployment(
        f"another deployment listens at {address}, so the request was not carried out. Use the data directory of"
        " that deployment, or start this one on other ports with `sixfold up --base-port PORT`"
    )


def add_deployment_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--deployment", default="", metavar="ID", help="refuse peers that name another deployment ID"
    )
