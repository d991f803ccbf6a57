"""`sixfold console`: opens the web console."""

from typing import Annotated

import typer

from sixfold.commands.console.console_link import console_link, open_browser
from sixfold.display.output import print_json
from sixfold.options import AsJson, Deployment


def console(
    deployment: Deployment,
    only_print: Annotated[
        bool, typer.Option("--print", help="Print the link without opening a browser.")
    ] = False,
    api: Annotated[
        str | None,
        typer.Option(
            metavar="HOST:PORT", help="Address of the API server, if it differs from the configured one."
        ),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Open the web console in a browser, with a single-use link.

    With --control, the console has the role of the access token in
    SIXFOLD_TOKEN.

    Example:
        sixfold console --print
    """
    link, valid_s = console_link(deployment, api)
    if as_json:
        print_json({"link": link, "valid_s": valid_s})
        return
    if not only_print:
        folder = None if deployment.control else deployment.data_dir.data_dir("api")
        lead = "If no browser opens, use" if open_browser(folder, link) else "Open"
        typer.echo(f"{lead} this link. It works once, within {valid_s // 60} minutes:")
    typer.echo(link)
