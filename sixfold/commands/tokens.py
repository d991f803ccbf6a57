"""Manage access tokens, with which people and programs use the command line, the console and the AWS APIs.

Example:
    sixfold tokens
    sixfold tokens create jane --role viewer
"""

from typing import Annotated, Final

import typer

from clients.as_json import json_object
from cluster.security.roles import TOKEN, aws_secret_of, key_id_of, parse_role, role_label
from operations.deployment.access import connect
from operations.text import counted
from operations.times import format_time, parse_duration
from proto import rights_pb2 as pb
from sixfold.display.output import console, print_json, text_table
from sixfold.options import DEFAULT_DIR, AsJson, Control, Dir

_LIFETIME: Final = "30 days"
_SECONDS_MAX: Final = 2**63


def list_(dir: Dir = DEFAULT_DIR, control: Control = None, as_json: AsJson = False) -> None:
    """List the access tokens, with their role and expiry time.

    Example:
        sixfold tokens list
    """
    with connect(dir, control) as client:
        found = client.ask(pb.ListTokensRequest(), pb.TokensReply).token
    if as_json:
        print_json([json_object(each) for each in found])
    elif found:
        rows = ((it.name, role_label(it.right), format_time(it.ends_s), it.state, it.id) for it in found)
        console.print(text_table(("name", "role", "expires", "state", "id"), rows))
    else:
        console.out("There are no access tokens. Create one with `sixfold tokens create NAME`.")


def create(
    name: Annotated[str, typer.Argument(metavar="NAME", help="The person or program.")],
    role: Annotated[str, typer.Option(metavar="ROLE", help="viewer, operator or admin.")] = "viewer",
    lifetime: Annotated[
        str, typer.Option("--lifetime", "--ttl", metavar="LENGTH", help="How long it is valid.")
    ] = _LIFETIME,
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
    as_json: AsJson = False,
) -> None:
    """Create an access token. It is shown only once.

    A viewer sees the state of all clusters, and changes nothing. An operator
    also manages clusters, and can reach their data. An admin also manages
    machines, backups and access.

    A viewer cannot read tables. For that, create a database account, as the
    second example does in PostgreSQL.

    Example:
        sixfold tokens create jane --role viewer --lifetime '8 hours'
        sixfold sql "CREATE USER jane PASSWORD '...' IN ROLE pg_read_all_data"
    """
    seconds = min(round(parse_duration(lifetime or _LIFETIME).total_seconds()), _SECONDS_MAX)
    request = pb.MakeTokenRequest(name=name, right=parse_role(role or "viewer"), lifetime_s=seconds)
    with connect(dir, control) as client:
        _show_new(client.ask(request, pb.MakeTokenReply), as_json)


def _show_new(reply: pb.MakeTokenReply, as_json: bool) -> None:
    created, secret = reply.made, aws_secret_of(reply.token)
    if as_json:
        keys = {"token": reply.token, "aws_access_key_id": created.id, "aws_secret_access_key": secret}
        print_json(json_object(created) | keys)
        return
    print(
        f"# Access token for {created.name}, with the role {role_label(created.right)}, valid until {format_time(created.ends_s)}."
        " These lines are shown only once."
    )
    print(f"export SIXFOLD_TOKEN={reply.token}")
    print(f"export AWS_ACCESS_KEY_ID={created.id} AWS_SECRET_ACCESS_KEY={secret}")


def revoke(
    name: Annotated[str, typer.Argument(metavar="NAME", help="The person or program, a token, or its ID.")],
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
    as_json: AsJson = False,
) -> None:
    """Revoke one token, or all tokens of a name.

    Example:
        sixfold tokens revoke jane
    """
    if not name:
        raise typer.BadParameter("the name is empty")
    request = pb.RevokeTokenRequest(name=key_id_of(name) if TOKEN.fullmatch(name) else name)
    with connect(dir, control) as client:
        found = client.ask(request, pb.TokensReply).token
    if as_json:
        print_json([json_object(each) for each in found])
    else:
        console.out(f"Revoked {counted(len(found), 'token')} of {found[0].name}.")
