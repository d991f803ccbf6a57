"""`sixfold run`: its options, and its steps from the start of a cluster to its removal."""

import os
import sys
from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from typing import Annotated, Final

import typer
from typer._click import Context

from sixfold.cli.help import Command
from sixfold.commands.run.cache import cache_folder, digest_of_files
from sixfold.commands.run.child import CtrlC, die_of_sigint, exiting_on_signals, run_child
from sixfold.commands.run.clients import with_clients
from sixfold.options import (
    DEFAULT_DIR,
    Control,
    Database,
    Deployment,
    Dir,
    complete_cluster,
    is_typed,
    resolve_cluster_name,
)
from sixfold.temporary.aws_settings import own_key
from sixfold.temporary.cluster import RunningCluster, new_clone_list
from sixfold.temporary.commands import Commands
from sixfold.temporary.environment import environment_for
from sixfold.temporary.prepared import Preparation
from sixfold.temporary.sources import DEFAULT_TTL, SOURCE_SYNTAX, Source, parse_ttl

_REFUSED: Final = {
    "--json": "the output is that of the command",
    "--existing": "use --source for an existing deployment",
    "--listen": "a temporary deployment stays on loopback",
}
"""The options of `up` that do not apply, and why."""


class _RunCommand(Command):
    """A command whose argument gets the unknown options, then `--`, and then all words after that."""

    ignore_unknown_options = True

    def parse_args(self, ctx: Context, args: list[str]) -> list[str]:
        end = args.index("--") if "--" in args else len(args)
        return super().parse_args(ctx, [*args[:end], "--", *args[end:]])

    def collect_usage_pieces(self, ctx: Context | None = None) -> list[str]:
        return ["[OPTIONS]", "--", "COMMAND..."]


COMMAND_CLASS: Final = _RunCommand


def run(
    context: typer.Context,
    words: Annotated[list[str], typer.Argument(metavar="COMMAND", help="The program, and its arguments.")],
    branch: Annotated[
        bool, typer.Option("--branch", help="Use the lasting cluster of the current git branch.")
    ] = False,
    cluster: Annotated[
        str | None,
        typer.Option(metavar="NAME", autocompletion=complete_cluster, help="Use this lasting cluster."),
    ] = None,
    source: Annotated[
        str | None,
        typer.Option(
            metavar=SOURCE_SYNTAX,
            help="Clone this cluster or snapshot of a running deployment, instead of starting one.",
        ),
    ] = None,
    prepare: Annotated[
        str | None,
        typer.Option(metavar="COMMAND", help="A shell command that runs first, such as your migrations."),
    ] = None,
    cache_files: Annotated[
        list[str] | None,
        typer.Option(
            metavar="PATH",
            help="Reuse the prepared state until this file, or one below this directory, changes. Repeatable.",
        ),
    ] = None,
    cache_key: Annotated[
        str | None,
        typer.Option(metavar="KEY", help="Reuse the prepared state until this text changes."),
    ] = None,
    prepare_again: Annotated[
        bool,
        typer.Option("--prepare-again", help="Prepare the state even if it is cached, and replace that one."),
    ] = False,
    keep_failed: Annotated[
        bool, typer.Option("--keep-failed", help="If a command fails, keep the cluster, and print its URL.")
    ] = False,
    ttl: Annotated[
        str,
        typer.Option(metavar="LENGTH", help="The time to live of a kept cluster, and of a source's clone."),
    ] = DEFAULT_TTL,
    database: Database = None,
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
) -> None:
    """Run a program with a temporary or a lasting cluster, and exit with the program's status.

    The program finds the cluster in DATABASE_URL and the engine's own variables.
    All other options go to `sixfold up`, whose default here is one copy. The
    cluster is removed afterwards, even if this command is killed.

    With --branch or --cluster, the cluster is in a running deployment, and keeps
    its data. Its first use clones `main` or --source, and it pauses while idle.

    Example:
        sixfold run -- npm test
        sixfold run --engine mysql --prepare 'npm run migrate' -- npm test
        sixfold run --branch -- npm run dev
    """
    options, command = _split(words)
    is_cached = cache_key is not None or bool(cache_files)
    is_lasting = branch or cluster is not None
    _check(context, options, starts_deployment=source is None and not is_lasting, is_cached=is_cached)
    _check_cache(cache_key, cache_files or (), prepare_again=prepare_again)
    origin = None if source is None else _source_in(context, Source.parse(source), database)
    if is_lasting:
        _check_lasting(context, origin)
        database = origin.database if origin else database
        _run_lasting(context, Deployment(dir, control), cluster, origin, database, prepare, command)
        return
    ttl_s = parse_ttl(ttl)
    step = partial(_run_step, keep_s=ttl_s if keep_failed else 0)
    preparation = Preparation(
        ("--copies", "1", *([f"--database={database}"] if database else []), *options),
        partial(step, ["/bin/sh", "-c", prepare], is_preparation=True) if prepare else None,
        access_key=own_key(os.environ),
    )
    if is_cached:  # two projects may choose the same key
        key = repr((os.getcwd(), prepare, cache_key, digest_of_files(cache_files or ())))
        preparation = preparation._replace(
            key=key, cache=cache_folder(), renews=prepare_again, report=_report_state
        )
    deployment: AbstractContextManager[RunningCluster] = preparation.deployment()
    if origin is not None:
        commands = origin.commands(Commands, dir, control or "", ttl_s)
        deployment = origin.clone(replace(commands, clone_list=new_clone_list()), preparation)
    with exiting_on_signals(), deployment as running:
        step(command, running)


def _run_lasting(
    context: typer.Context,
    deployment: Deployment,
    name: str | None,
    origin: Source | None,
    database: str | None,
    prepare: str | None,
    command: Sequence[str],
) -> None:
    """Without a name, use the cluster of the git branch."""
    from sixfold.commands.run.lasting import open_branch, open_named  # other runs start sooner

    source = resolve_cluster_name(context, origin.name) if origin else None
    names_deployment = is_typed(context, "dir") or os.environ.get("SIXFOLD_DIR") or deployment.control
    try:
        if name is None:
            lasting = open_branch(deployment, source, database, finds_dir=not names_deployment)
        else:
            lasting = open_named(deployment, name, source, database)
    except KeyboardInterrupt:
        die_of_sigint()
    with exiting_on_signals(), lasting.in_use() as running:
        if prepare:
            _run_step(["/bin/sh", "-c", prepare], running, is_preparation=True, bindir=lasting.bindir)
        _run_step(command, running, bindir=lasting.bindir)


def _split(words: list[str]) -> tuple[list[str], list[str]]:
    """Return the options for `up`, and the command."""
    if "--" not in words[:-1]:
        raise typer.BadParameter("write the command after `--`, as in `sixfold run -- npm test`")
    return words[: words.index("--")], words[words.index("--") + 1 :]


def _check(
    context: typer.Context, options: Sequence[str], *, starts_deployment: bool, is_cached: bool
) -> None:
    for name in (each.partition("=")[0] for each in options):
        if name in _REFUSED:
            raise typer.BadParameter(f"{name} does not apply: {_REFUSED[name]}")
    if not starts_deployment and (options or is_cached):
        raise typer.BadParameter(
            "a run with --source, --branch or --cluster starts no deployment, so it excludes the cache and `up`'s options"
        )
    for name in ("dir", "control") if starts_deployment else ():
        if is_typed(context, name):
            raise typer.BadParameter(
                f"--{name} needs --source, --branch or --cluster; a temporary deployment is created in TMPDIR"
            )


def _source_in(context: typer.Context, source: Source, database: str | None) -> Source:
    """Return the source with its database. One that it names overrides only the variable."""
    if source.database not in (None, database) and is_typed(context, "database"):
        raise typer.BadParameter("--source and --database name different databases")
    return source._replace(database=source.database or database)


def _check_lasting(context: typer.Context, source: Source | None) -> None:
    if is_typed(context, "branch") and is_typed(context, "cluster"):
        raise typer.BadParameter("--branch chooses the cluster, so it excludes --cluster")
    if is_typed(context, "keep_failed") or is_typed(context, "ttl"):
        raise typer.BadParameter("a lasting cluster is always kept, so --keep-failed and --ttl do not apply")
    if source and source.role:
        raise typer.BadParameter("a lasting cluster has the user of `sixfold sql`: leave out ROLE@")


def _check_cache(key: str | None, files: Sequence[str], *, prepare_again: bool) -> None:
    if key is not None and not key.strip():  # as after a failed `$(...)`
        raise typer.BadParameter("--cache-key is empty: give a key, or leave it out")
    if "" in files:
        raise typer.BadParameter("--cache-files is empty: give a path, or leave it out")
    if prepare_again and key is None and not files:
        raise typer.BadParameter(
            "--prepare-again needs --cache-files or --cache-key; without them, each run prepares"
        )


def _report_state(is_reused: bool) -> None:
    reused = "reused the prepared state of an earlier run; --prepare-again replaces it"
    print(f"sixfold: {reused if is_reused else 'prepared a new state, and cached it'}", file=sys.stderr)


def _run_step(
    words: Sequence[str],
    cluster: RunningCluster,
    *,
    keep_s: int = 0,
    is_preparation: bool = False,
    bindir: str | None = None,
) -> None:
    """Run one of the user's commands. Raises typer.Exit if it fails, after keeping the cluster for `keep_s`."""
    environment = environment_for(cluster)
    environment["PATH"] = os.pathsep.join([*os.get_exec_path(), _folder_of_sixfold()])
    with with_clients(cluster, environment, bindir) as complete:
        outcome = run_child(words, complete, is_preparation=is_preparation)
    # A preparation that stops early at a signal may still succeed, and its state must not be cached.
    if is_preparation and (outcome := outcome._replace(status=outcome.status or outcome.interrupted)).status:
        print(f"sixfold: the command of --prepare has failed with status {outcome.status}", file=sys.stderr)
    if outcome.status and keep_s and not outcome.interrupted:
        print(f"sixfold: {cluster.keep(keep_s)}", file=sys.stderr)
    if outcome.status:
        raise CtrlC if outcome.is_ctrl_c else typer.Exit(outcome.status)


def _folder_of_sixfold() -> str:
    """The program finds `sixfold` there if the user has started it by its path."""
    is_script = os.path.basename(sys.argv[0]) == "sixfold"
    return os.path.dirname(os.path.abspath(sys.argv[0] if is_script else sys.executable))
