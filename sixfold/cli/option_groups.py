"""Options that several verbs take together. A NamedTuple declares them once, and a verb has one parameter of that type."""

from collections.abc import Callable
from functools import wraps
from inspect import Parameter, Signature, signature
from typing import Any


def with_option_groups(verb: Callable[..., None]) -> Callable[..., None]:
    """Return the verb as typer needs it: with each group's fields in the place of the group's parameter."""
    own = signature(verb).parameters
    groups = {name: it.annotation for name, it in own.items() if hasattr(it.annotation, "_fields")}
    parameters = [
        each.replace(kind=Parameter.KEYWORD_ONLY)
        for name, it in own.items()
        for each in (signature(groups[name]).parameters.values() if name in groups else [it])
    ]

    @wraps(verb)
    def call(**values: Any) -> None:
        given = {name: group(*map(values.pop, group._fields)) for name, group in groups.items()}
        verb(**values, **given)

    call.__signature__ = Signature(parameters)  # type: ignore[attr-defined]
    return call
