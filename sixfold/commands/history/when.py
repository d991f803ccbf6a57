"""Prints what `sixfold when` has found, and the commands that show and reverse it."""

from collections.abc import Callable

from operations.history.search import Cause, Found, answer_text, commit_time
from operations.history.transactions import id_of
from operations.reporting import notice
from sixfold.display.output import console


def print_found(found: Found, database: str | None, command: Callable[..., str]) -> None:
    """`command` turns words into a command line for the searched cluster."""
    change, cause = found.change, found.cause
    old, new = commit_time(change.old_us), commit_time(change.new_us)
    console.out(f"Until {old}: {answer_text(change.old)}")
    console.out(f"From  {new}: {answer_text(change.new)}")
    options = ["--database", database] if database else []
    options += ["--transaction", str(id_of(cause.transaction))] if cause else ["--at", old, "--to", new]
    limit = [] if cause else ["--max-transactions", "1"]
    if limit and found.transactions.exceeds(1):
        notice(
            f"this span has {found.transactions}, so the undo below refuses to run. Check the span with the diff"
        )
    console.out(f"To see the change: {command('diff', *options)}")
    console.out(f"To reverse the change: {command('undo', *options, *limit, '--merge')}")
    if cause:
        _print_neighbors(cause)


def _print_neighbors(cause: Cause) -> None:
    console.out(
        "Transactions in commit order. If others belong to the mistake, add a --transaction for each:"
    )
    for label, group in (("before", cause.before), ("change", [cause.transaction]), ("after", cause.after)):
        for each in group:
            console.out(f"  {label:6}  {commit_time(each.time_us)}  {id_of(each)}")
