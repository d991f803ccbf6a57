"""A running cluster: its addresses, its commands, and its temporary clones."""

import json
import secrets
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any, Final, Self
from urllib.parse import quote, unquote, urlsplit

from cluster.engine import EngineName
from operations.times import format_duration
from sixfold.temporary.commands import FIRST_CLUSTER, SIXFOLD, Commands
from sixfold.temporary.folders import KEPT_FILE


class RunningCluster:
    """A running cluster or clone, controlled through `sixfold` commands."""

    def __init__(self, commands: Commands, name: str, url: str, reader_url: str | None = None) -> None:
        self.commands: Final = commands
        self.folder: Final = commands.folder
        self.name: Final = name
        self.url: Final = _in_database(url, commands.database)
        """The cluster endpoint, which routes to the writer even after a failover or a backtrack."""
        self._reader_url = _in_database(reader_url or url, commands.database)
        parts = urlsplit(self.url)
        self.engine: Final = EngineName.MYSQL if parts.scheme == "mysql" else EngineName.POSTGRES
        """Equal to "postgres" or "mysql"."""
        self.host: Final = str(parts.hostname)
        self.port: Final = parts.port or 0
        self.user: Final = unquote(parts.username or "")
        self.database: Final = unquote(parts.path[1:])
        self._first_status: dict[str, Any] | None = None

    @classmethod
    def from_json(cls, commands: Commands, output: str) -> Self:
        """Return the cluster that `up --json` or `clone --json` has printed."""
        found = json.loads(output)
        cluster = cls(commands, found["cluster"], found["url"], found["reader_url"])
        cluster._first_status = found if "processes" in found else None
        return cluster

    @classmethod
    def of(cls, other: "RunningCluster") -> Self:
        return cls(other.commands, other.name, other.url, other.reader_url)

    @property
    def reader_url(self) -> str:
        """The reader endpoint. It leads to the writer while there is no reader."""
        return self._reader_url

    def run(self, command: str, *arguments: str, stdin: str = "") -> str:
        """Run a `sixfold` command for this cluster, and return its output. Raises CommandFailed."""
        return self.commands.run(command, *arguments, cluster=self.name, stdin=stdin)

    def status(self) -> dict[str, Any]:
        """What `sixfold status --json` prints."""
        return dict(json.loads(self.run("status", "--json")))

    def first_status(self) -> dict[str, Any]:
        """Like `status`, for what does not change. The output of `up` saves a command."""
        self._first_status = self._first_status or self.status()
        return self._first_status

    def api_address(self) -> str:
        processes = self.first_status()["processes"]
        return str(next(each["address"] for each in processes if each["role"] == "api"))

    def keep(self, ttl_s: int, database: str | None = None) -> str:
        """Let the cluster outlive its owner. Return a line for the user, with the URL of this database."""
        self.commands.kept.add(self.name)
        parts, url = urlsplit(self.url), _in_database(self.url, database)
        url = url.replace(f":{parts.password}@", "@", 1) if parts.password else url
        control = self.commands.variables.get("SIXFOLD_CONTROL")
        where = shlex.join(["--control", control] if control else ["--dir", str(self.folder)])
        if self.commands.is_temporary:
            (file := self.folder / KEPT_FILE).write_text(f"{ttl_s}\n")
            return (
                f"{url} is kept for {format_duration(ttl_s)}, or until `rm {shlex.quote(str(file))}`;"
                f" commands reach it with `{where} --cluster {self.name}`"
            )
        login = f"`sixfold clone {self.name} {where} --cluster SOURCE --login {parts.username} --reuse`"
        password = f"; {login} prints its password" if parts.password else ""
        return f"{url} is kept until it expires, or until `sixfold clusters delete {self.name} {where}`{password}"


def _in_database(url: str, database: str | None) -> str:
    return urlsplit(url)._replace(path=f"/{quote(database, safe='')}").geturl() if database else url


def new_clone_name() -> str:
    return f"test-{secrets.token_hex(4)}"


@contextmanager
def temporary_clone(commands: Commands, source: str) -> Iterator[RunningCluster]:
    """Yield a clone of a cluster or snapshot, and delete it however this process exits, unless it is kept.

    The clones in `commands.clone_list` are always deleted.
    """
    name = new_clone_name()
    deletion = ("clusters", "delete", "--yes", name)
    with ExitStack() as cleanup:
        creator = commands
        if not commands.is_temporary:  # otherwise the clone ends with its deployment
            # The listed clones come first, because the list may know one only by its source.
            programs = filter(None, [_deletion_of_listed(commands), [*SIXFOLD, *deletion]])
            script = "; ".join(map(shlex.join, programs))
            cleaner = cleanup.enter_context(cleanup_process(script, commands.environment(FIRST_CLUSTER)))
            assert cleaner.stdin is not None
            creator = replace(commands, in_use_fd=cleaner.stdin.fileno())
        output = creator.execute(("clone", name, "--json", *commands.clone_options), source)
        try:
            yield RunningCluster.from_json(commands, output)
        finally:
            _delete_listed(commands)
            if name not in commands.kept:
                commands.execute(deletion)
            if not commands.is_temporary:
                cleaner.kill()


def new_clone_list() -> Path:
    with NamedTemporaryFile(prefix="sixfold-clones-", delete=False) as file:
        return Path(file.name)


@contextmanager
def listed_clones_ending(commands: Commands, delete: Callable[[], str]) -> Iterator[None]:
    """Delete the clones in `commands.clone_list` after the block, however this process exits.

    `delete` does that without another process, and returns its problem, if any.
    """
    script = shlex.join(_deletion_of_listed(commands))
    with cleanup_process(script, commands.environment(FIRST_CLUSTER)) as cleaner:
        try:
            yield
        finally:
            if problem := delete():
                print(f"sixfold: {problem}", file=sys.stderr)
            cleaner.kill()


def _deletion_of_listed(commands: Commands) -> list[str]:
    """Return the program that deletes the list of a suite's clones, and those clones; empty without a list."""
    if commands.clone_list is None:
        return []
    target = (commands.clone_list, commands.folder, commands.variables.get("SIXFOLD_CONTROL", ""))
    return [sys.executable, "-P", "-m", "sixfold.cli.suite_clones", *map(str, target)]


def _delete_listed(commands: Commands) -> None:
    if words := _deletion_of_listed(commands):
        done = subprocess.run(words, env=commands.environment(FIRST_CLUSTER), capture_output=True, text=True)
        if done.returncode:  # they expire, and the run's own status matters more
            print(f"sixfold: {done.stderr.strip()}", file=sys.stderr)


@contextmanager
def cleanup_process(
    script: str, environment: Mapping[str, str] | None = None
) -> Iterator["subprocess.Popen[bytes]"]:
    """Yield a process that runs the shell script after the block, or once every process has closed its input."""
    with subprocess.Popen(
        ["/bin/sh", "-c", f'trap "" HUP INT TERM; read -r line; {script}'],
        env=environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,  # what it deletes may not exist
        start_new_session=True,
    ) as cleaner:
        try:
            yield cleaner
        finally:
            cleaner.communicate(b"\n")  # closing is not enough: a fork may hold the pipe
