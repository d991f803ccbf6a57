"""Patches an injected bug into the code, and checks that the patch still fits the code.

Python accepts an assignment to any name. After a rename, a patch would change nothing, or make every run
crash.
"""

import ast
import inspect
import re
import sys
import textwrap
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Any, Final

Bug = Callable[[], None]

_ROOT: Final = Path(__file__).parents[2]
_PACKAGES: Final = {file.parent.name for file in _ROOT.glob("*/__init__.py")} - {"tests", "bench", "proto"}
_ABSENT: Final = object()


class StalePatch(Exception):
    """The patch of a bug no longer fits the code."""


@contextmanager
def applied(bug: Bug) -> Iterator[None]:
    """Temporarily inject this bug.

    Import the simulation first, so that its code is loaded. Raises StalePatch.
    """
    before = {owner: dict(vars(owner)) for owner in _modules_and_classes()}
    try:
        try:
            bug()
        except Exception as error:
            raise StalePatch(f"{type(error).__name__}: {error}") from error
        if not (changes := _changes(before)):
            raise StalePatch("it changes nothing")
        for change in changes:
            _check_change(*change)
        _check_attributes(bug)
        yield
    finally:
        for owner, name, old in _changes(before):
            if old is _ABSENT:
                delattr(owner, name)
            else:
                setattr(owner, name, old)


def _modules_and_classes() -> Iterator[Any]:
    for name, module in list(sys.modules.items()):
        if name.partition(".")[0] in _PACKAGES:
            yield module
            yield from (
                each for each in vars(module).values() if isinstance(each, type) and each.__module__ == name
            )


def _changes(before: dict[Any, dict[str, Any]]) -> list[tuple[Any, str, Any]]:
    """Return the owner, name and old value of every attribute that was assigned. Imports do not count."""
    return [
        (owner, name, old.get(name, _ABSENT))
        for owner, old in before.items()
        for name, value in vars(owner).items()
        if value is not old.get(name, _ABSENT) and not isinstance(value, ModuleType)
    ]


def _check_change(owner: Any, name: str, old: Any) -> None:
    new = vars(owner)[name]
    if old is _ABSENT and isinstance(owner, type):
        if isinstance(new, property) and re.search(rf"self\.{name}\b", inspect.getsource(owner)):
            return  # it hides an attribute of the instances
        old = getattr(super(owner, owner), name, _ABSENT)
    if old is _ABSENT:
        raise StalePatch(f"{owner.__name__} has no {name}")
    if inspect.isfunction(old) and inspect.isfunction(new):
        usual = inspect.signature(old).parameters.values()
        by_place = [each for each in usual if each.kind <= each.POSITIONAL_OR_KEYWORD]
        by_name = {each.name: each for each in usual if each.kind is each.KEYWORD_ONLY}
        try:
            inspect.signature(new).bind(*by_place, **by_name)
        except TypeError as error:
            raise StalePatch(f"{owner.__name__}.{name} has other parameters: {error}") from None


def _check_attributes(bug: Bug) -> None:
    """Each attribute that the patch uses must occur somewhere in the code."""
    tree = ast.parse(textwrap.dedent(inspect.getsource(bug)))
    used = {node.attr for node in ast.walk(tree) if isinstance(node, ast.Attribute)}
    if unknown := sorted(name for name in used - _words() if not name.startswith("__")):
        raise StalePatch(f"the code has no {', '.join(unknown)}")


@cache
def _words() -> set[str]:
    files = (file for package in _PACKAGES for file in (_ROOT / package).rglob("*.py"))
    return {word for file in files for word in re.findall(r"\w+", file.read_text())}
