"""The entry point of the command line: finds a command's function, calls it, and reports its error.

Exit status: 0 for success, 1 for a failure (with one line on stderr), 2 for a usage error.
"""

import sys
from importlib import import_module
from keyword import iskeyword
from typing import Annotated, Final

import typer

from launcher.data_directory import DataDirectoryError
from sixfold import __version__
from sixfold.errors import CommandFailed
from volume.errors import VolumeError

COMMANDS: Final = {
    "Commands": {
        "demo": ["demo"],
        "up": ["up"],
        "down": ["down"],
        "status": ["status"],
        "doctor": ["doctor"],
        "top": ["top"],
        "load": ["load"],
        "console": ["console"],
        "sql": ["sql"],
        "extensions": ["extensions"],
        "reindex": ["reindex"],
        "bill": ["bill"],
    },
    "Readers and failover": {
        "instances": ["add-reader", "remove-reader", "failover", "events"],
        "endpoints": ["endpoints"],
    },
    "Serverless and auto scaling": {"capacity": ["capacity"], "autoscale": ["autoscale"]},
    "Clusters, clones and restore": {
        "clusters": ["create", "clone", "backtrack", "snapshot", "delete", "window"],
        "cluster_list": ["clusters"],
        "stop_cluster": ["stop-cluster", "start-cluster"],
        "restore": ["restore"],
        "reset": ["reset"],
        "upgrade": ["upgrade"],
    },
    "Migration": {"importing": ["import", "cut-over"]},
    "Find and undo a mistake": {"when": ["when"], "diff": ["diff"], "undo": ["undo", "restore-table"]},
    "Machines": {
        "join": ["invite", "join"],
        "leave": ["leave"],
        "take_over": ["take-over"],
        "service": ["service"],
    },
    "Backup": {"backup": ["backup"]},
    "Encryption": {"change_key": ["change-key"]},
    "Regions": {"follow": ["follow"], "regions": ["regions", "switchover", "promote"]},
    "Certificates and passwords": {
        "secure": ["certificate", "secure", "region-token"],
        "rotate": ["rotate-ca", "rotate-passwords"],
    },
    "Storage nodes": {
        "nodes": ["add-node", "drain", "remove-node"],
        "scrub": ["scrub"],
        "accept_loss": ["accept-loss"],
    },
    "Access control": {"tokens": ["token"], "audit": ["audit"]},
    "Fault injection": {"faults": ["kill", "pause", "resume", "start"]},
}
"""The commands, by heading of `sixfold --help` and by module of commands/. Each command's function is named after it."""


def _show_version(wanted: bool) -> None:
    if wanted:
        print(f"sixfold {__version__}")
        raise typer.Exit


def _options(
    version: Annotated[
        bool, typer.Option("--version", callback=_show_version, help="Show the version and exit.")
    ] = False,
) -> None:
    """The options that stand before a command's name."""


def _app(typed: str) -> typer.Typer:
    """Build the app with only the given command, or with all commands if none has that name.

    A command thus imports only its own module, and starts quickly.
    """
    app = typer.Typer(
        help="Sixfold: self-hosted PostgreSQL or MySQL on storage that keeps six copies in three"
        " availability zones.",
        callback=_options,
        no_args_is_help=True,
        add_completion=False,
        pretty_exceptions_enable=False,
    )
    found = [
        (heading, file, name)
        for heading, files in COMMANDS.items()
        for file, names in files.items()
        for name in names
    ]
    for heading, file, name in [each for each in found if each[2] == typed] or found:
        function = getattr(
            import_module(f"sixfold.commands.{file}"), name.replace("-", "_") + "_" * iskeyword(name)
        )
        app.command(name, rich_help_panel=heading)(function)
    return app


def main() -> None:
    try:
        _app(typed=sys.argv[1] if len(sys.argv) > 1 else "")()
    except (CommandFailed, DataDirectoryError, VolumeError, OSError) as error:
        print(f"sixfold: {' '.join(str(error).split())}", file=sys.stderr)
        raise SystemExit(1) from None
