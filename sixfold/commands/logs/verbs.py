"""`sixfold logs`: the logs of this machine's processes and engines, merged by time."""

import json
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer

from cluster.errors import CommandFailed
from operations.comparison.text import printable
from operations.times import format_time_us, parse_past_s
from runtime.data_directory import DataDirectory
from sixfold.commands.logs.logs import LogLine, logged_processes, read_logs
from sixfold.display.output import print_progress
from sixfold.options import DEFAULT_DIR, AsJson, Dir


def _complete_process(context: typer.Context) -> list[str]:
    return logged_processes(DataDirectory(Path(context.params.get("dir") or DEFAULT_DIR)))


def logs(
    processes: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="PROCESS...",
            autocompletion=_complete_process,
            help="An instance such as db1, a storage node such as s3, or `control`. Default: all.",
        ),
    ] = None,
    since: Annotated[
        str, typer.Option(metavar="TIME", help="Start at this time, such as '10:05' or '15 minutes ago'.")
    ] = "1 hour ago",
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Keep printing new lines until Ctrl-C.")
    ] = False,
    dir: Dir = DEFAULT_DIR,
    as_json: AsJson = False,
) -> None:
    """Show the logs of this machine's processes and engines, merged by time.

    An instance's log includes that of its engine, where PostgreSQL records each
    failed statement with its error. The deployment need not be running. With
    --json, each line is one object.

    Example:
        sixfold logs --since '15 minutes ago' db1
    """
    folder, since_s = DataDirectory(dir), parse_past_s(since)
    machine, known = folder.load().machine, logged_processes(folder)
    names = [each.removesuffix(f"@{machine.name}") if machine else each for each in processes or []]
    for name in names:
        if name not in known:
            raise CommandFailed(
                f"no process named {name!r} has a log on this machine; choose from {', '.join(known)}"
            )
    if machine and not names:
        print_progress(f"These are the logs of {machine.name}. Each machine has those of its own processes.")
    width = max(map(len, names or known), default=0)
    with suppress(KeyboardInterrupt):
        for line in read_logs(folder, names, since_s, follow=follow):
            print(_as_json(line) if as_json else _as_text(line, width), flush=follow)


def _as_json(line: LogLine) -> str:
    own = {"time_s": line.time_s, "process": line.process, "source": line.source}
    return json.dumps({"message": "" if line.event() else line.text, **line.event(), **own})


def _as_text(line: LogLine, width: int) -> str:
    text = line.text.expandtabs()
    if fields := line.event():
        level, event, message = (fields.pop(name, "") for name in ("level", "event", "message"))
        details = " ".join(f"{name}={value}" for name, value in fields.items())
        text = " ".join(filter(None, (f"{level}:", message, f"[{event}]", details)))
    return f"{format_time_us(round(1e6 * line.time_s))} {line.process:{width}} {printable(text)}"
