"""Renders the command reference, docs/reference/commands.md, from the typer application."""

import re
from collections.abc import Iterator

from typer.core import TyperArgument, TyperOption

from sixfold.cli.help import Command, spelling
from sixfold.cli.tree import ENTRIES, TREE
from tests.harness.command_lines import all_commands

_COMMON_OPTIONS = ("--json", "--yes", "--no-wait", "--dir", "--cluster", "--database", "--control")
"""The options that many commands take. The page describes them once, at its top."""
_IMPLIED_OPTIONS = ("--json", "--dir", "--control")
"""The options that usage lines omit. The top of the page names the commands that lack them."""
_SHARED_MIN = 2
"""A command with this many options of `up`, or of an earlier verb, links to them instead of repeating them."""


def command_reference() -> str:
    commands, blocks = all_commands(), ["\n".join(_implied_options())]
    for heading, entries in TREE.items():
        if not any(each.verbs for each in entries.values()):
            blocks.append(f"## {heading}")
        for name, entry in entries.items():
            if entry.verbs:
                blocks += [f"## {name.capitalize()}", *_paragraphs(commands[name].help)]
            described = {} if name == "up" else {"up": commands["up"]}
            for path in [f"{name} {verb}" for verb in entry.verbs.split()] or [name]:
                blocks.extend(_blocks(path, commands[path], described))
                described[path] = commands[path]
    return "\n" + "\n\n".join(blocks) + "\n\n"


def _implied_options() -> Iterator[str]:
    yield "The usage lines leave out the options that nearly all commands take:\n"
    groups = {name for name, entry in ENTRIES.items() if entry.verbs}
    commands = {path: it for path, it in all_commands().items() if path not in groups}
    for flag in _IMPLIED_OPTIONS:
        lacking = [path for path, each in commands.items() if not any(flag in it.opts for it in each.visible)]
        yield f"- `{flag}`: all except {', '.join(f'`{path}`' for path in lacking)}."


def _blocks(path: str, command: Command, described: dict[str, Command]) -> Iterator[str]:
    common = [each for each in command.visible if _is_common(each)]
    own = sorted((it for it in command.visible if it not in common), key=lambda it: it.param_type_name)
    usage = command.collect_usage_pieces()
    if all(isinstance(each, TyperArgument) or each.required for each in own):
        usage.remove("[OPTIONS]")
    yield f"### sixfold {path}"
    usage += [f"[{spelling(it)}]" for it in common if it.opts[0] not in _IMPLIED_OPTIONS]
    if usage and usage != ["[OPTIONS]"]:  # that would only repeat the heading
        yield f"```text\n{' '.join(['sixfold', path, *usage])}\n```"
    yield from _paragraphs(command.help)
    yield from _parameters(own, described)
    # An example with nothing but names only repeats the usage line.
    if not all(re.fullmatch(r"sixfold( \w[\w-]*| --cluster)+", it) for it in command.examples):
        yield "\n".join(["```sh", *command.examples, "```"])


def _parameters(own: list[TyperArgument | TyperOption], described: dict[str, Command]) -> Iterator[str]:
    links = []
    for path, other in described.items():
        options = {_row(it) for it in other.visible if isinstance(it, TyperOption)}
        if len(shared := [it for it in own if _row(it) in options]) >= _SHARED_MIN:
            own = [it for it in own if it not in shared]
            names = ", ".join(f"`{flag}`" for it in shared for flag in (*it.opts, *it.secondary_opts))
            link = f"[`sixfold {path}`](#sixfold-{path.replace(' ', '-')})"
            links.append(f"It {'also ' if own else ''}takes these options of {link}: {names}.")
    if len(own) == 1:
        yield ": ".join(_row(own[0]))
    elif own:
        rows = [("Name", "Description"), ("---", "---"), *map(_row, own)]
        yield "\n".join(f"| {name} | {description} |" for name, description in rows)
    yield from links


def _is_common(parameter: TyperArgument | TyperOption) -> bool:
    is_other_cluster = parameter.opts == ["--cluster"] and not parameter.envvar
    return parameter.opts[0] in _COMMON_OPTIONS and not is_other_cluster


def _paragraphs(text: str) -> list[str]:
    return [re.sub(r"(?<=\.) (?=[A-Z`])", "\n", _prose(each)) for each in text.split("\n\n")]


def _row(parameter: TyperArgument | TyperOption) -> tuple[str, str]:
    notes = [_prose(parameter.help or "")]
    if parameter.default not in (None, "") and parameter.default is not False:
        notes.append(f"Default: `{parameter.default}`.")
    if parameter.envvar:
        notes.append(f"Environment variable: `{parameter.envvar}`.")
    # A "|" cannot be escaped inside a code span in a way that both GitHub and MkDocs understand.
    name = ", ".join(f"`{each}`" for each in _alternatives(spelling(parameter)))
    return name, " ".join(filter(None, notes))


def _alternatives(text: str) -> list[str]:
    return text.strip("[]").split("|") if "|" in text else [text]


def _prose(text: str) -> str:
    """Help text as one line of Markdown. Flags become code spans, so that they stand out as in the other pages."""
    parts = " ".join(text.split()).split("`")
    parts[::2] = (re.sub(r"(?<![\w-])--[a-z][a-z-]*", r"`\g<0>`", part) for part in parts[::2])
    return "`".join(parts)
