"""Finds the log events in the product's source."""

import ast
import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from control_plane.state.models.core import Reason

_LOG_CALL: Final = re.compile(r"_?(?:events|log|logger)\.(info|warning|error|exception)")

_FORWARDERS: Final = ("ErrorLog", "self._back_off")
"""These take an event's name as their first argument, and log it as a warning unless they get a `level`."""


def levels_in_code(root: Path) -> dict[str, set[str]]:
    """Return the name of every event, with the levels at which it is logged."""
    packages = {file.parent for file in root.glob("*/__init__.py")} - {root / "tests", root / "bench"}
    found = defaultdict(set)
    for file in (file for package in packages for file in package.rglob("*.py")):
        if re.search(r"\b(get_logger|ErrorLog|events)\b", source := file.read_text()):
            for name, level in events_in(source, str(file)):
                found[name].add(level)
    return dict(found)


def events_in(source: str, file: str) -> Iterator[tuple[str, str]]:
    for call in ast.walk(ast.parse(source)):
        if isinstance(call, ast.Call) and (level := _level_of(call)):
            yield from ((name, level) for name in _names(call.args[0], file))


def _level_of(call: ast.Call) -> str | None:
    function = ast.unparse(call.func)
    if function in _FORWARDERS:
        return next((ast.literal_eval(it.value) for it in call.keywords if it.arg == "level"), "warning")
    found = _LOG_CALL.fullmatch(function)
    return found and found[1].replace("exception", "error")


def _names(argument: ast.expr, file: str) -> list[str]:
    match argument:
        case ast.Constant(str(name)):
            return [name]
        case ast.IfExp(_, one, other):
            return _names(one, file) + _names(other, file)
        case ast.JoinedStr([ast.FormattedValue(ast.Attribute(_, "reason")), ast.Constant(str(verb))]):
            return [f"{reason}{verb}" for reason in Reason]
        case ast.Name("event") if file.endswith("local_processes.py"):
            return []  # the parameter of `_back_off`
    raise AssertionError(f"{file}:{argument.lineno}: write the event's name as a literal")
