"""Renders the command reference, docs/reference/commands.md, from the typer application."""

import re
from collections.abc import Iterator

from typer.core import TyperArgument, TyperOption

from sixfold.cli.help import Command, spelling
from sixfold.cli.tree import TREE
from tests.harness.command_lines import all_commands

_COMMON_OPTIONS = ("--json", "--yes", "--dir", "--cluster", "--control")
"""The options that many commands take. The page describes them once, at its top."""
_SHARED_MIN = 3
"""A command with this many options of `up` links to them, instead of repeating their descriptions."""


def command_reference() -> str:
    commands, blocks = all_commands(), []
    rows_of_up = {_row(each) for each in commands["up"].visible}
    for heading, entries in TREE.items():
        if not any(each.verbs for each in entries.values()):
            blocks.append(f"## {heading}")
        for name, entry in entries.items():
            if entry.verbs:
                blocks += [f"## {name.capitalize()}", *_paragraphs(commands[name].help)]
            for path in [f"{name} {verb}" for verb in entry.verbs.split()] or [name]:
                blocks.extend(_blocks(path, commands[path], set() if path == "up" else rows_of_up))
    return "\n" + "\n\n".join(blocks) + "\n\n"


def _blocks(path: str, command: Command, rows_of_up: set[str]) -> Iterator[str]:
    common = [each for each in command.visible if _is_common(each)]
    own = sorted((it for it in command.visible if it not in common), key=lambda it: it.param_type_name)
    usage = command.collect_usage_pieces()
    if all(isinstance(each, TyperArgument) or each.required for each in own):
        usage.remove("[OPTIONS]")
    yield f"### sixfold {path}"
    yield f"```text\n{' '.join(['sixfold', path, *usage, *(f'[{spelling(it)}]' for it in common)])}\n```"
    yield from _paragraphs(command.help)
    shared = [each for each in own if _row(each) in rows_of_up]
    if len(shared) < _SHARED_MIN:
        shared = []
    if rows := [_row(each) for each in own if each not in shared]:
        yield "\n".join(["| Argument or option | Description |", "| --- | --- |", *rows])
    if shared:
        names = ", ".join(f"`{flag}`" for each in shared for flag in (*each.opts, *each.secondary_opts))
        yield f"It also takes these options of [`sixfold up`](#sixfold-up): {names}."
    if list(command.examples) != [f"sixfold {path}"]:
        yield "\n".join(["```sh", *command.examples, "```"])


def _is_common(parameter: TyperArgument | TyperOption) -> bool:
    is_other_cluster = parameter.opts == ["--cluster"] and not parameter.envvar
    return parameter.opts[0] in _COMMON_OPTIONS and not is_other_cluster


def _paragraphs(text: str) -> list[str]:
    return [re.sub(r"(?<=\.) (?=[A-Z`])", "\n", _prose(each)) for each in text.split("\n\n")]


def _row(parameter: TyperArgument | TyperOption) -> str:
    notes = [_prose(parameter.help or "")]
    if parameter.default not in (None, "") and parameter.default is not False:
        notes.append(f"Default: `{parameter.default}`.")
    if parameter.envvar:
        notes.append(f"Environment variable: `{parameter.envvar}`.")
    # A "|" cannot be escaped inside a code span in a way that both GitHub and MkDocs understand.
    name = ", ".join(f"`{each}`" for each in _alternatives(spelling(parameter)))
    return f"| {name} | {' '.join(filter(None, notes))} |"


def _alternatives(text: str) -> list[str]:
    return text.strip("[]").split("|") if "|" in text else [text]


def _prose(text: str) -> str:
    """Help text as one line of Markdown. Flags become code spans, so that they stand out as in the other pages."""
    parts = " ".join(text.split()).split("`")
    parts[::2] = (re.sub(r"(?<![\w-])--[a-z][a-z-]*", r"`\g<0>`", part) for part in parts[::2])
    return "`".join(parts)
