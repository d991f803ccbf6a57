"""Renders the command reference, docs/reference/commands.md, from the typer application."""

import re
from collections.abc import Iterator
from itertools import groupby

from typer.core import TyperArgument, TyperCommand, TyperOption
from typer.main import get_command

from sixfold.cli import _app

_COMMON_OPTIONS = ("SIXFOLD_DIR", "SIXFOLD_CLUSTER", "SIXFOLD_CONTROL")
"""The options that most commands take, by their variable. The page describes them once, at its top."""


def command_reference() -> str:
    commands = get_command(_app(typed="")).commands.values()
    blocks = []
    for heading, group in groupby(commands, lambda command: command.rich_help_panel):
        blocks.append(f"## {heading}")
        for command in group:
            blocks.extend(_blocks(command))
    return "\n" + "\n\n".join(blocks) + "\n\n"


def _blocks(command: TyperCommand) -> Iterator[str]:
    arguments = [each for each in command.params if isinstance(each, TyperArgument)]
    common = [each for each in command.params if each.envvar in _COMMON_OPTIONS]
    own = [each for each in command.params if each not in arguments + common and not each.hidden]
    usage = [
        *map(_argument_usage, arguments),
        *(_spelling(each) for each in own if each.required),
        *(["[OPTIONS]"] if own else []),
        *(f"[{_spelling(each)}]" for each in common),
    ]
    yield f"### sixfold {command.name}"
    yield f"```text\n{' '.join(['sixfold', command.name, *usage])}\n```"
    for paragraph in command.help.split("\n\n"):
        yield re.sub(r"(?<=\.) (?=[A-Z`])", "\n", _prose(paragraph))
    if rows := [_row(each) for each in arguments + own]:
        yield "\n".join(["| Argument or option | Description |", "| --- | --- |", *rows])


def _argument_usage(argument: TyperArgument) -> str:
    name = _spelling(argument)
    return name if argument.required or name.startswith("[") else f"[{name}]"


def _spelling(parameter: TyperArgument | TyperOption) -> str:
    if isinstance(parameter, TyperArgument):
        return parameter.metavar or parameter.name.upper()
    names = ", ".join([*parameter.opts, *parameter.secondary_opts])
    if parameter.is_flag:
        return names
    return f"{names} {parameter.metavar or ('N' if 'int' in parameter.type.name else 'VALUE')}"


def _row(parameter: TyperArgument | TyperOption) -> str:
    notes = [_prose(parameter.help or "")]
    if parameter.default not in (None, "") and parameter.default is not False:
        notes.append(f"Default: `{parameter.default}`.")
    if parameter.envvar:
        notes.append(f"Environment variable: `{parameter.envvar}`.")
    # A "|" cannot be escaped inside a code span in a way that both GitHub and MkDocs understand.
    name = ", ".join(f"`{each}`" for each in _alternatives(_spelling(parameter)))
    return f"| {name} | {' '.join(filter(None, notes))} |"


def _alternatives(spelling: str) -> list[str]:
    return spelling.strip("[]").split("|") if "|" in spelling else [spelling]


def _prose(text: str) -> str:
    """Help text as one line of Markdown. Flags become code spans, so that they stand out as in the other pages."""
    parts = " ".join(text.split()).split("`")
    parts[::2] = (re.sub(r"(?<![\w-])--[a-z][a-z-]*", r"`\g<0>`", part) for part in parts[::2])
    return "`".join(parts)
