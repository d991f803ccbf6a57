"""`sixfold token`: creates, lists and revokes access tokens."""

import json
from typing import Annotated, Final

import typer
from rich.table import Table
from rich.text import Text

from clients.as_json import json_object
from cluster.roles import TOKEN, aws_secret_of, key_id_of, parse_role
from proto import rights_pb2 as pb
from sixfold.display.output import console, counted
from sixfold.options import DEFAULT_DIR, Control, Dir, connect
from sixfold.parsing.times import format_time, parse_duration

_LIFETIME: Final = "30 days"
_SECONDS_MAX: Final = 2**63


def token(
    action: Annotated[str, typer.Argument(metavar="make|list|revoke", show_default=False)] = "list",
    name: Annotated[
        str,
        typer.Argument(metavar="NAME", help="The user or program. `revoke` also accepts a token or its ID."),
    ] = "",
    right: Annotated[
        str | None,
        typer.Option(metavar="look|operate|administer", help="Role of a new token. Default: look."),
    ] = None,
    lifetime: Annotated[
        str | None,
        typer.Option(
            "--lifetime", "--ttl", metavar="LENGTH", help=f"Lifetime of a new token. Default: {_LIFETIME}."
        ),
    ] = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print JSON.")] = False,
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
) -> None:
    """Create, list or revoke access tokens.

    Example: sixfold token make jane --right operate --lifetime "8 hours"
    """
    action = "make" if action == "create" else action
    if action not in ("make", "list", "revoke") or bool(name) == (action == "list"):
        raise typer.BadParameter("expected `token make NAME`, `token list` or `token revoke NAME`")
    if action != "make" and (right or lifetime):
        raise typer.BadParameter("--right and --lifetime apply only to `token make NAME`")
    with connect(dir, control) as client:
        if action == "make":
            seconds = min(round(parse_duration(lifetime or _LIFETIME).total_seconds()), _SECONDS_MAX)
            spec = pb.MakeTokenRequest(name=name, right=parse_role(right or "look"), lifetime_s=seconds)
            _show_new(client.ask(spec, pb.MakeTokenReply), as_json)
            return
        name = key_id_of(name) if TOKEN.fullmatch(name) else name
        request = pb.RevokeTokenRequest(name=name) if name else pb.ListTokensRequest()
        found = client.ask(request, pb.TokensReply)
    if as_json:
        print(json.dumps(json_object(found)["token"], indent=2))
    elif name:
        console.out(f"Revoked {counted(len(found.token), 'token')} of {found.token[0].name}.")
    else:
        _show_all(found)


def _show_new(reply: pb.MakeTokenReply, as_json: bool) -> None:
    created, secret = reply.made, aws_secret_of(reply.token)
    if as_json:
        keys = {"token": reply.token, "aws_access_key_id": created.id, "aws_secret_access_key": secret}
        print(json.dumps(json_object(created) | keys, indent=2))
        return
    print(
        f"# Access token for {created.name}, with the role {created.right}, valid until {format_time(created.ends_s)}."
        " These lines are shown only once."
    )
    print(f"export SIXFOLD_TOKEN={reply.token}")
    print(f"export AWS_ACCESS_KEY_ID={created.id} AWS_SECRET_ACCESS_KEY={secret}")


def _show_all(found: pb.TokensReply) -> None:
    if not found.token:
        console.out("There are no access tokens. Create one with `sixfold token make NAME`.")
        return
    table = Table("name", "role", "expires", "state", "id", box=None, pad_edge=False)
    for each in found.token:
        table.add_row(Text(each.name), each.right, format_time(each.ends_s), each.state, each.id)
    console.print(table)
