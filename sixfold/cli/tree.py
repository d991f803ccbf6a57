"""The tree of commands. A command's module is imported only when that command is used, so each starts quickly."""

from collections.abc import Callable, Iterable
from functools import partial
from importlib import import_module
from types import ModuleType
from typing import Any, Final, NamedTuple

import typer
from typer.core import TyperOption
from typer.main import get_command

from sixfold import __version__
from sixfold.cli.help import Command, Group
from sixfold.cli.option_groups import with_option_groups


class Entry(NamedTuple):
    """An everyday verb, or a group of verbs, with its module in commands/.

    Each verb is a function of that name, whose docstring is its help. The help of a group is its module's docstring.
    """

    module: str
    summary: str
    verbs: str = ""
    """A group's verbs. Without a verb, it runs the first one if that is `list` or `show`."""


TREE: Final = {
    "Everyday commands": {
        "up": Entry("up", "Start a deployment"),
        "down": Entry("up", "Stop it, and keep the data"),
        "status": Entry("status", "Show the health of a cluster"),
        "sql": Entry("sql", "Run SQL, or open a prompt"),
        "run": Entry("run.verbs", "Run a program with a temporary cluster, or a git branch's"),
        "logs": Entry("logs.verbs", "Show the logs, with the engine's errors"),
        "load": Entry("load", "Show slow statements, waits and locks"),
        "top": Entry("status", "Watch the status live"),
        "console": Entry("console.verbs", "Open the web console"),
        "doctor": Entry("doctor", "Check this machine and its deployment"),
        "demo": Entry("demo.verbs", "Run a demo on a temporary deployment"),
        "completion": Entry("completion", "Print the completion script for bash, zsh or fish"),
    },
    "Data": {
        "clone": Entry("clone", "Copy a cluster as it is now, or was at an earlier time"),
        "backtrack": Entry("restore.verbs", "Rewind a cluster in place"),
        "restore": Entry("restore.verbs", "Create a cluster from a snapshot or a backup"),
        "restore-table": Entry("history.verbs", "Bring back one table"),
        "when": Entry("history.verbs", "Find the transaction that changed a query's answer"),
        "diff": Entry("history.verbs", "Compare two points in time, clones or snapshots"),
        "undo": Entry("history.verbs", "Reverse a mistake, and keep later commits"),
        "import": Entry("importing", "Copy and follow a live database"),
        "cut-over": Entry("importing", "Complete an import"),
        "upgrade": Entry("upgrade.verbs", "Upgrade the engine"),
        "failover": Entry("instances", "Promote another instance to writer"),
    },
    "Groups of commands": {
        "clusters": Entry(
            "clusters.verbs",
            "Clusters, their settings, parameters and deletion protection",
            "list show create set parameters start stop restart reset delete prune events bill",
        ),
        "instances": Entry("instances", "The writer and its readers", "list add set restart remove"),
        "snapshots": Entry("snapshots", "Snapshots of clusters", "list create delete"),
        "backups": Entry(
            "backups.verbs",
            "Continuous backup to a directory or an object store",
            "show enable set disable verify snapshots delete-snapshot",
        ),
        "endpoints": Entry(
            "endpoints.verbs", "Addresses for clients, and allowed networks", "list add set remove"
        ),
        "extensions": Entry("extensions.verbs", "PostgreSQL's extensions", "list add s3 reindex"),
        "regions": Entry(
            "regions.verbs", "Secondary regions", "list follow set switchover promote remove token"
        ),
        "operations": Entry(
            "operations", "Running imports, resets and other long work", "list follow cancel"
        ),
        "machines": Entry(
            "machines.verbs",
            "Machines, and their systemd service",
            "list invite join remove take-over service",
        ),
        "nodes": Entry("nodes.verbs", "Storage nodes", "list add set drain remove scrub accept-loss"),
        "tokens": Entry("tokens", "Access for people and programs, read-only or more", "list create revoke"),
        "security": Entry(
            "security.verbs",
            "TLS, audit log, and rotation of keys and passwords",
            "show audit certificate rotate-ca rotate-passwords rotate-key",
        ),
        "faults": Entry(
            "faults.verbs",
            "Fault injection",
            "kill freeze thaw restart lag stop-replay stale-endpoint slow-storage clear",
        ),
    },
}
"""The commands, by heading of `sixfold --help`."""

ENTRIES: Final = {name: entry for entries in TREE.values() for name, entry in entries.items()}

_HELP: Final = """Self-hosted PostgreSQL or MySQL, on storage with six copies in three zones.

Example:
    sixfold up --detach
"""


class _Lazy(dict[str, Any]):
    """Commands by name, each of which is built when it is first looked up."""

    def __init__(self, names: Iterable[str], build: Callable[[str], Command | Group]) -> None:
        super().__init__(dict.fromkeys(names))
        self._build = build

    def get(self, name: str, default: Any = None) -> Any:
        return self._build(name) if name in self else default


def root_command() -> Group:
    version = TyperOption(
        param_decls=["--version"],
        is_flag=True,
        is_eager=True,
        expose_value=False,
        callback=_show_version,
        help="Show the version.",
    )
    return Group(
        "sixfold",
        _HELP,
        _Lazy(ENTRIES, _top_level),
        lambda: {title: {name: it.summary for name, it in found.items()} for title, found in TREE.items()},
        params=[version],
        context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
    )


def _show_version(context: Any, _: Any, wanted: bool) -> None:
    if wanted and not context.resilient_parsing:
        print(f"sixfold {__version__}")
        raise typer.Exit


def _top_level(name: str) -> Command | Group:
    module, verbs = import_module(f"sixfold.commands.{ENTRIES[name].module}"), ENTRIES[name].verbs.split()
    if not verbs:
        return _command(module, name)
    return Group(
        name,
        module.__doc__ or "",
        _Lazy(verbs, partial(_command, module)),
        lambda: {"Commands": {verb: _command(module, verb).summary for verb in verbs}},
        default=verbs[0] if verbs[0] in ("list", "show") else "",
    )


def _command(module: ModuleType, verb: str) -> Command:
    """Build a verb's command. Its function ends with `_` where the name is taken, as in `list_`.

    A module that parses its arguments in its own way names a subclass of Command in COMMAND_CLASS.
    """
    name, app = verb.replace("-", "_"), typer.Typer(add_completion=False, rich_markup_mode=None)
    app.command(verb, cls=getattr(module, "COMMAND_CLASS", Command))(
        with_option_groups(getattr(module, f"{name}_", None) or getattr(module, name))
    )
    command = get_command(app)
    assert isinstance(command, Command)
    return command
