"""The constraints on parameters that AWS's clients leave to the server. Pure."""

import re
from typing import Any, Final

from botocore.model import Shape

from api.errors import invalid

_WINDOW: Final = "PreferredMaintenanceWindow"
_WINDOW_MINUTES_MIN: Final = 30
_DAYS: Final = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
_TIME: Final = rf"({'|'.join(_DAYS)}):([01]?[0-9]|2[0-3]):([0-5][0-9])"


def check_constraints(shape: Shape, value: Any, name: str = "") -> None:
    """Raise ApiError for a value that the model excludes. Tools send an empty string for an unset parameter."""
    if shape.type_name == "structure":
        for member, each in value.items():
            check_constraints(shape.members[member], each, member)
    elif shape.type_name == "list":
        for each in value:
            check_constraints(shape.member, each, name)
    most, choices = shape.metadata.get("max"), shape.metadata.get("enum")
    has_length = isinstance(value, str | list | dict)
    if most is not None and (len(value) if has_length else value) > most:
        raise invalid(f"{'the length of ' if has_length else ''}{name} must be at most {most}")
    if value and choices and value.lower() not in map(str.lower, choices):
        raise invalid(f"{name} must be one of: {', '.join(choices)}")
    if value and name == _WINDOW and _minutes(value) < _WINDOW_MINUTES_MIN:
        raise invalid(
            f"{name} is a range of at least {_WINDOW_MINUTES_MIN} minutes, such as sun:04:00-sun:04:30"
        )


def _minutes(window: str) -> int:
    """Return the length of a weekly window; 0 if it is malformed."""
    if not (found := re.fullmatch(f"{_TIME}-{_TIME}", window.lower())):
        return 0
    start, end = (
        (_DAYS.index(found[at]) * 24 + int(found[at + 1])) * 60 + int(found[at + 2]) for at in (1, 4)
    )
    return (end - start) % (7 * 24 * 60)
