"""Finds empty names on a command line. An unset variable of the shell gives one, which must not select `main`."""

import os
import re
from typing import Final

from typer._click import Parameter

_NAMES: Final = re.compile(r"NAME|ID|OLD|NEW|CLONE|\[SNAPSHOT] NEW|MACHINE|REGION|HOST:PORT")
"""The metavars of values that say what a command acts on."""


def is_empty_name(parameter: Parameter, given: object) -> bool:
    """`given` is the parameter's value on the command line, or None."""
    if given is None and parameter.envvar == "SIXFOLD_CLUSTER":
        given = os.environ.get(parameter.envvar)
    values = given if isinstance(given, list | tuple) else [given]
    return "" in values and bool(_NAMES.fullmatch(parameter.metavar or ""))
