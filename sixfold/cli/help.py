"""The commands and groups of the tree, and the layout of their help: plain text that ends with an example."""

import inspect
import os
import re
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from typing import Any, Final

from typer import BadParameter
from typer._click import Context, HelpFormatter, Parameter
from typer._click.shell_completion import CompletionItem
from typer.core import TyperCommand, TyperGroup

from sixfold.cli.empty_names import is_empty_name

Summaries = Mapping[str, Mapping[str, str]]
"""One line about each command, by heading and name."""

_SHARED_OPTIONS: Final = ("--json", "--dir", "--cluster", "--database", "--control", "--help")
_SHARED_HEADING: Final = "Common options"


def _split_examples(docstring: str) -> tuple[str, list[str]]:
    text, _, examples = inspect.cleandoc(docstring).partition("\n\nExample:\n")
    return text, [each.strip() for each in examples.splitlines()]


def _write_examples(formatter: HelpFormatter, examples: list[str]) -> None:
    with formatter.section("Examples" if len(examples) > 1 else "Example"):
        formatter.write("".join(f"  {each}\n" for each in examples))  # unwrapped, so that they can be copied


def spelling(parameter: Parameter) -> str:
    """Return how a parameter is typed, as in `--at TIME`."""
    if parameter.param_type_name == "argument":
        return parameter.metavar or ""
    names = ", ".join([*sorted(parameter.opts, key=len), *parameter.secondary_opts])
    return names if getattr(parameter, "is_flag", False) else f"{names} {parameter.metavar or 'N'}"


def _heading(parameter: Parameter) -> str:
    if parameter.param_type_name == "argument":
        return "Arguments"
    if parameter.opts[-1] in _SHARED_OPTIONS or parameter.name == "help":
        return _SHARED_HEADING
    return getattr(parameter, "rich_help_panel", None) or "Options"


def _description(parameter: Parameter) -> str:
    has_default = parameter.default not in (None, "") and parameter.default is not False
    notes = (
        getattr(parameter, "help", ""),
        has_default and f"Default: {parameter.default}.",
        parameter.envvar and f"Variable: {parameter.envvar}.",
    )
    return " ".join(str(each) for each in notes if each)


class Command(TyperCommand):
    """A verb. Its docstring ends with a paragraph `Example:`, which has one command on each line."""

    def __init__(self, name: str, **attributes: Any) -> None:
        super().__init__(name, **attributes)
        self.help, self.examples = _split_examples(self.help or "")
        self.summary = re.split(r"(?<=\.)\s", self.help)[0].removesuffix(".")
        self.visible = [each for each in self.params if not getattr(each, "hidden", False)]

    def parse_args(self, ctx: Context, args: list[str]) -> list[str]:
        given, _, _ = self.make_parser(ctx).parse_args(list(args))
        for each in self.params if not (ctx.resilient_parsing or "help" in given) else ():
            if is_empty_name(each, given.get(each.name or "")):
                raise BadParameter("it is empty: give a name, or leave it out", ctx, each)
        return super().parse_args(ctx, args)

    def invoke(self, ctx: Context) -> Any:
        with ExitStack() as until_exit:
            if scope := os.environ.get("SIXFOLD_GUARD"):
                from sixfold.cli.guard import guard  # other commands start sooner

                group = [ctx.parent.command.name] if ctx.parent and ctx.parent.parent else []
                guard(scope, " ".join(map(str, [*group, self.name])), ctx.params, until_exit)
            return super().invoke(ctx)

    def collect_usage_pieces(self, ctx: Context | None = None) -> list[str]:
        pieces = []
        for each in sorted(self.visible, key=lambda it: it.param_type_name):
            text = spelling(each)
            if each.required or each.param_type_name == "argument":
                pieces.append(text if each.required or text.startswith("[") else f"[{text}]")
        return [*pieces, "[OPTIONS]"]

    def format_options(self, ctx: Context, formatter: HelpFormatter) -> None:
        sections: dict[str, list[tuple[str, str]]] = {"Arguments": [], "Options": []}
        for each in self.get_params(ctx):
            if not getattr(each, "hidden", False):
                sections.setdefault(_heading(each), []).append((spelling(each), _description(each)))
        for heading in sorted(sections, key=lambda it: it == _SHARED_HEADING):
            if sections[heading]:
                with formatter.section(heading):
                    formatter.write_dl(sections[heading])

    def format_epilog(self, ctx: Context, formatter: HelpFormatter) -> None:
        _write_examples(formatter, self.examples)


class Group(TyperGroup):
    """The root, or a group of verbs. Without a verb it runs `default`, or else shows its help."""

    def __init__(
        self,
        name: str,
        docstring: str,
        commands: dict[str, Any],
        summaries: Callable[[], Summaries],
        default: str = "",
        **attributes: Any,
    ) -> None:
        text, self.examples = _split_examples(docstring)
        super().__init__(
            name=name,
            commands=commands,
            help=text,
            no_args_is_help=True,
            rich_markup_mode=None,
            **attributes,
        )
        self._summaries, self._default = summaries, default

    def parse_args(self, ctx: Context, args: list[str]) -> list[str]:
        lacks_verb = not args or (args[0].startswith("-") and args[0] not in ctx.help_option_names)
        if self._default and lacks_verb and not ctx.resilient_parsing:
            args = [self._default, *args]
        return super().parse_args(ctx, args)

    def collect_usage_pieces(self, ctx: Context) -> list[str]:
        version = ["| --version"] if ctx.parent is None else []
        return ["[COMMAND]" if self._default else "COMMAND", "[OPTIONS]", "| [COMMAND] --help", *version]

    def format_options(self, ctx: Context, formatter: HelpFormatter) -> None:
        width = max(map(len, self.commands))
        for heading, summaries in self._summaries().items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), text) for name, text in summaries.items()])

    def format_epilog(self, ctx: Context, formatter: HelpFormatter) -> None:
        _write_examples(formatter, self.examples)

    def shell_complete(self, ctx: Context, incomplete: str) -> list[CompletionItem]:
        """Complete from the summaries, so that the root imports no command."""
        found = (each for summaries in self._summaries().values() for each in summaries.items())
        return [CompletionItem(name, help=text) for name, text in found if name.startswith(incomplete)]
