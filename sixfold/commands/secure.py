"""`sixfold certificate`, `secure` and `region-token`: TLS where `sixfold up --listen` and `join` have not set it up."""

import getpass
import sys
from pathlib import Path
from typing import Annotated

import typer

from clients.pki import CONTROL_FILE, policy_from
from proto import trust_pb2 as pb
from runtime.tls.directory import (
    AUTHORITY_FILE,
    KEY_FILE,
    ca_hash,
    cas_in,
    write_atomically,
    write_identity,
    write_policy,
)
from runtime.user_files import chunks_of, decode_text
from sixfold.control_client import ControlClient
from sixfold.display.output import console
from sixfold.errors import CommandFailed
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir, connect, control_address
from sixfold.regions import check_supports_regions
from volume.ids import MAIN_VOLUME


def certificate(
    name: Annotated[
        str,
        typer.Argument(metavar="NAME", help="Name of the host or container that will use the certificate."),
    ],
    folder: Annotated[
        Path | None, typer.Argument(metavar="[FOLDER]", help="Directory to write the certificate to.")
    ] = None,
    host: Annotated[
        list[str] | None,
        typer.Option(metavar="ADDRESS", help="An address or DNS name that HTTPS clients use. Repeatable."),
    ] = None,
    revoke: Annotated[
        bool, typer.Option("--revoke", help="Revoke the certificate with this name instead.")
    ] = False,
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
) -> None:
    """Issue a certificate for processes that you start yourself, or replace a machine's expired one."""
    if revoke == (folder is not None):
        raise CommandFailed("specify a FOLDER for a new certificate, or use --revoke without one")
    where = control_address(dir, control)
    with ControlClient(where) as client:
        if folder is None:
            client.ask(pb.RevokeRequest(name=name), pb.RevokeReply)
            console.out(f"Revoked {name}. Every process rejects it within a few seconds.")
            return
        reply = _certify(client, pb.CertifyRequest(name=name, hosts=host), folder)
    console.out(
        f"Wrote the certificate of {name} to {folder}. The CA's hash is {ca_hash(cas_in(reply.authority)[0])}."
    )
    if not reply.is_machine:
        write_atomically(folder / CONTROL_FILE, where.address)
        console.out(f"Start the processes there with --tls {folder.absolute()}")


def _certify(client: ControlClient, request: pb.CertifyRequest, folder: Path) -> pb.CertifyReply:
    """Obtain a certificate. An existing key is kept, so that running processes never see a mismatched
    certificate.
    """
    from runtime.tls.certificates import make_key, make_request  # a large import

    key = (folder / KEY_FILE).read_text() if (folder / KEY_FILE).exists() else make_key()
    try:
        request.certificate_request = make_request(key)
    except ValueError:
        raise CommandFailed(f"{folder / KEY_FILE} is corrupt: delete it, and try again") from None
    reply = client.ask(request, pb.CertifyReply)
    if (file := folder / AUTHORITY_FILE).exists() and set(cas_in(file.read_text())).isdisjoint(
        cas_in(reply.authority)
    ):
        raise CommandFailed(
            f"{folder} contains the certificates of another deployment: choose an empty directory"
        )
    write_policy(folder, policy_from(reply.policy))
    write_identity(folder, reply.authority, reply.certificate, key)
    return reply


def secure(dir: Dir = DEFAULT_DIR, control: Control = None) -> None:
    """Require TLS for all connections. Every process needs a certificate first."""
    with connect(dir, control) as client:
        reply = client.ask(pb.SecureRequest(), pb.SecureReply)
    console.out(f"The deployment now requires TLS. Certificates were issued to: {', '.join(reply.names)}.")


def region_token(
    region: Annotated[str, typer.Argument(metavar="REGION", help="The other region.")],
    remove: Annotated[
        bool, typer.Option("--remove", help="Remove the token, and connect to the region without TLS.")
    ] = False,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
) -> None:
    """Store an access token for another region that requires TLS.

    The command prompts for the token, or reads it from a pipe.
    """
    token = ""
    if not remove:
        token = (
            getpass.getpass(f"Access token of {region}: ")
            if sys.stdin.isatty()
            else decode_text(chunks_of(sys.stdin.buffer), "the token")
        ).strip()
        if not token:
            raise CommandFailed(f"no token was given: create one with `sixfold token make` in {region}")
    with connect(dir, control) as client:
        check_supports_regions(client, cluster)
        client.ask(
            pb.SetRegionTokenRequest(region=region, token=token, cluster=cluster), pb.SetRegionTokenReply
        )
    console.out(
        f"Now connecting to {region} {'with this token' if token else 'without TLS'}. `sixfold regions`"
        " shows whether it is reachable."
    )
