"""Walks the tree of commands, and parses command lines without running them."""

from functools import cache
from typing import Any

from typer._click import Context

from sixfold.cli.help import Command, Group
from sixfold.cli.tree import ENTRIES, root_command


@cache
def all_commands() -> dict[str, Any]:
    """Every group and every command, by its words, as in "clusters" and "clusters set"."""
    root, found = root_command(), {}
    for name, entry in ENTRIES.items():
        found[name] = command = root.commands.get(name)
        found |= {f"{name} {verb}": command.commands.get(verb) for verb in entry.verbs.split()}
    return found


def parsed(words: list[str]) -> tuple[str, dict[str, Any]]:
    """Return the command, and the given values as text. Raises UsageError. No callback runs, so nothing connects."""
    path, *rest = words
    if isinstance(all_commands()[path], Group):
        has_verb = rest and not rest[0].startswith("-")
        path += " " + (rest.pop(0) if has_verb else ENTRIES[path].verbs.split()[0])
    command: Command = all_commands()[path]
    values, extra, _ = command.make_parser(Context(command)).parse_args(rest)
    values = {name: value for name, value in values.items() if value not in (None, ())}
    assert not extra, f"{path} does not take {extra}"
    assert all(each.name in values for each in command.params if each.required), f"{words} is incomplete"
    return path, values
