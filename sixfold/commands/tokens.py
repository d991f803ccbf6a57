"""Manage access tokens, with which people and programs use the command line, the console and the AWS APIs.

Example:
    sixfold tokens
    sixfold tokens create jane --role viewer
"""

from typing import Annotated, Final

import typer

from clients.as_json import json_object
from cluster.security.roles import TOKEN, AccessRole, aws_secret_of, key_id_of, parse_role, role_label
from operations.text import counted
from operations.times import format_duration, format_time, parse_duration
from proto import rights_pb2 as pb
from sixfold.display.output import console, print_json, text_table
from sixfold.options import AsJson, Deployment

_LIFETIME: Final = "30 days"
_SECONDS_MAX: Final = 2**63
_MAX_CLONES: Final = 10
_MAX_TTL: Final = "7 days"

ClonesOf = Annotated[
    str | None,
    typer.Option(metavar="CLUSTER", help="Instead of a role: allow only its own clones of this cluster."),
]
MaxClones = Annotated[
    int | None,
    typer.Option(metavar="N", help=f"With --clones-of: the most clones at a time. Default: {_MAX_CLONES}."),
]
MaxTtl = Annotated[
    str | None,
    typer.Option(
        metavar="LENGTH", help=f"With --clones-of: a clone's longest time to live. Default: {_MAX_TTL}."
    ),
]


def list_(deployment: Deployment, as_json: AsJson = False) -> None:
    """List the access tokens, with their role and expiry time.

    Example:
        sixfold tokens list
    """
    with deployment.connect() as client:
        found = client.ask(pb.ListTokensRequest(), pb.TokensReply).token
    if as_json:
        print_json([json_object(each) for each in found])
    elif found:
        rows = ((it.name, _role_text(it), format_time(it.ends_s), it.state, it.id) for it in found)
        console.print(text_table(("name", "role", "expires", "state", "id"), rows))
    else:
        console.out("There are no access tokens. Create one with `sixfold tokens create NAME`.")


def create(
    deployment: Deployment,
    name: Annotated[str, typer.Argument(metavar="NAME", help="The person or program.")],
    role: Annotated[
        str | None, typer.Option(metavar="ROLE", help="viewer (the default), operator or admin.")
    ] = None,
    lifetime: Annotated[
        str, typer.Option("--lifetime", "--ttl", metavar="LENGTH", help="How long it is valid.")
    ] = _LIFETIME,
    clones_of: ClonesOf = None,
    max_clones: MaxClones = None,
    max_ttl: MaxTtl = None,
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
    if role and clones_of is not None:
        raise typer.BadParameter("use either --role or --clones-of")
    request = pb.MakeTokenRequest(
        name=name,
        right=parse_role(role or "viewer") if clones_of is None else AccessRole.CLONE,
        lifetime_s=_seconds(lifetime or _LIFETIME),
        clones=_scope(clones_of, max_clones, max_ttl),
    )
    with deployment.connect() as client:
        _show_new(client.ask(request, pb.MakeTokenReply), as_json)


def _seconds(length: str) -> int:
    return min(round(parse_duration(length).total_seconds()), _SECONDS_MAX)


def _scope(source: str | None, max_clones: int | None, max_ttl: str | None) -> pb.CloneScope | None:
    if source is None:
        if max_clones is not None or max_ttl is not None:
            raise typer.BadParameter("--max-clones and --max-ttl need --clones-of")
        return None
    count = (
        _MAX_CLONES if max_clones is None else min(max(max_clones, 0), 2**31)
    )  # the control plane checks it
    return pb.CloneScope(source=source, max_clones=count, max_ttl_s=_seconds(max_ttl or _MAX_TTL))


def _role_text(token: pb.Token) -> str:
    if not token.HasField("clones"):
        return role_label(token.right)
    scope = token.clones
    source = scope.source or "a deleted cluster"
    return f"clone (up to {scope.max_clones} of {source}, for {format_duration(scope.max_ttl_s)})"


def _show_new(reply: pb.MakeTokenReply, as_json: bool) -> None:
    created, secret = reply.made, aws_secret_of(reply.token)
    has_key = created.right != AccessRole.CLONE
    if as_json:
        keys = {"aws_access_key_id": created.id, "aws_secret_access_key": secret}
        print_json(json_object(created) | {"token": reply.token} | (keys if has_key else dict.fromkeys(keys)))
        return
    print(
        f"# Access token for {created.name}, with the role {_role_text(created)}, valid until {format_time(created.ends_s)}."
        " These lines are shown only once."
    )
    print(f"export SIXFOLD_TOKEN={reply.token}")
    if has_key:
        print(f"export AWS_ACCESS_KEY_ID={created.id} AWS_SECRET_ACCESS_KEY={secret}")


def revoke(
    deployment: Deployment,
    name: Annotated[str, typer.Argument(metavar="NAME", help="The person or program, a token, or its ID.")],
    as_json: AsJson = False,
) -> None:
    """Revoke one token, or all tokens of a name.

    Example:
        sixfold tokens revoke jane
    """
    if not name:
        raise typer.BadParameter("the name is empty")
    request = pb.RevokeTokenRequest(name=key_id_of(name) if TOKEN.fullmatch(name) else name)
    with deployment.connect() as client:
        found = client.ask(request, pb.TokensReply).token
    if as_json:
        print_json([json_object(each) for each in found])
    else:
        console.out(f"Revoked {counted(len(found), 'token')} of {found[0].name}.")
