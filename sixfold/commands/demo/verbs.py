"""`sixfold demo`: shows an undo, the loss of a zone and a clone, on a temporary deployment."""

import time
from typing import Annotated, Final

import typer

from cluster.engine import EngineName
from sixfold.commands.demo.steps import run_demo
from sixfold.display.output import console, json_result
from sixfold.engines import EngineOption
from sixfold.options import AsJson

_PAUSE_S: Final = 3


def demo(
    pause: Annotated[
        int | None,
        typer.Option(
            min=0,
            max=600,
            metavar="SECONDS",
            help=f"Seconds to pause after each step. Default: {_PAUSE_S} in a terminal, otherwise 0.",
        ),
    ] = None,
    engine: EngineOption = None,
    as_json: AsJson = False,
) -> None:
    """Run a demo: undo a bad DELETE, kill a zone under load, and clone a database.

    The demo creates a deployment in a temporary directory, and removes it
    afterwards.

    Example:
        sixfold demo --engine mysql
    """
    engine, started_s = engine or EngineName.POSTGRES, time.monotonic()
    with json_result(as_json, engine=engine) as result:
        run_demo(engine, _PAUSE_S * console.is_terminal if pause is None else pause)
        result["elapsed_s"] = time.monotonic() - started_s
