"""`sixfold import` and `cut-over`: move a live database into a new cluster."""

import time
from dataclasses import asdict, replace
from pathlib import Path
from typing import Annotated

import typer

from launcher.data_directory import DataDirectory
from operations.deployment.readiness import status_with_retry
from operations.importing.cluster import ImportingCluster
from operations.importing.findings import named_lines
from operations.importing.first_copy import ImportOptions, start_import
from sixfold.clusters.imports import cut_over_and_report
from sixfold.display.output import console, on_interrupt, print_json, print_lines, text_output
from sixfold.engines import writer_connection_lines
from sixfold.options import DEFAULT_DIR, AsJson, Control, Dir, NewCluster, complete_cluster, connect
from sixfold.parsing.source_urls import PASSWORD_VARIABLE, parse_source_url, source_password


def import_(
    name: NewCluster,
    url: Annotated[
        str,
        typer.Option(
            "--from", metavar="URL", help="The source: postgresql://USER@HOST:PORT/DATABASE or mysql://..."
        ),
    ],
    password_file: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE", help=f"The source's password. Default: {PASSWORD_VARIABLE}, or a prompt."
        ),
    ] = None,
    engine_version: Annotated[
        str | None,
        typer.Option(
            metavar="VERSION", help="The cluster's version. Default: the source's, or the next offered."
        ),
    ] = None,
    once: Annotated[bool, typer.Option("--once", help="Copy the database, and do not follow it.")] = False,
    restart: Annotated[
        bool, typer.Option("--restart", help="Discard the data of a running import, and copy it again.")
    ] = False,
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
    as_json: AsJson = False,
) -> None:
    """Copy a live PostgreSQL or MySQL database into a new cluster, and keep following it.

    The source needs no superuser, and stays writable. `sixfold status` shows
    the lag, and `sixfold cut-over` completes the move. After an interruption,
    run the same command again.

    Example:
        sixfold import shop --from postgresql://app@db.example.com/shop
    """
    started_s, (engine, source) = time.monotonic(), parse_source_url(url)
    options = ImportOptions(
        engine, replace(source, password=source_password(password_file)), engine_version, once, restart
    )
    with connect(dir, control) as client, text_output(as_json=as_json):
        cluster = ImportingCluster(client, name, dir, control)
        with on_interrupt(
            f"Interrupted. Run the same command again, or give up with `{cluster.command('clusters delete')}`."
        ):
            source, inventory, compared = start_import(cluster, options)
        status, elapsed_s = status_with_retry(client, name), time.monotonic() - started_s
        print_lines(named_lines(inventory))
        if compared:
            console.out(str(compared))
        console.out(f"Imported {source} into {name} in {elapsed_s:.1f} s.")
        print_lines(writer_connection_lines(status, DataDirectory(dir)))
        if cluster.job:
            console.out(
                f"{name} follows its source. Stop all writes there, then run: {cluster.command('cut-over')}"
            )
    if as_json:
        result = {
            "cluster": name,
            "source": str(source),
            "endpoint": status.endpoint,
            "follows": bool(cluster.job),
            "compared": compared and asdict(compared),
            "inventory": [each._asdict() for each in inventory],
        }
        print_json(result | {"elapsed_s": elapsed_s})


def cut_over(
    name: Annotated[
        str,
        typer.Argument(
            metavar="NAME",
            autocompletion=complete_cluster,
            help="The cluster that `sixfold import` has created.",
        ),
    ],
    abandon: Annotated[
        bool,
        typer.Option("--abandon", help="Only stop following: do not catch up, set sequences or compare."),
    ] = False,
    accept: Annotated[
        list[str] | None,
        typer.Option(
            metavar="DIFFERENCE", help="Cut over despite this difference, as a refusal names it. Repeatable."
        ),
    ] = None,
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
    as_json: AsJson = False,
) -> None:
    """Complete an import, after you have stopped all writes at its source.

    The cluster catches up, gets the source's sequences, and is compared with
    the source. Only if both are equal does it stop following.

    Example:
        sixfold cut-over shop
    """
    if abandon and accept:
        raise typer.BadParameter("--abandon compares nothing, so it takes no --accept")
    with connect(dir, control) as client:
        cluster = ImportingCluster(client, name, dir, control)
        cut_over_and_report(cluster, accept or [], abandon=abandon, as_json=as_json)
