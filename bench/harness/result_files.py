"""The files in bench/results/. Each has the command, the commit, the machine and the tables of one measurement."""

import re
import shlex
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

RESULTS: Final = Path(__file__).resolve().parents[1] / "results"
UNRECORDED: Final = "latest"
"""The folder within it for incomplete runs, and for runs without --write. git ignores it."""

_PLACES: Final = ("--dir", "--keep", "--keep-logs", "--base-port")
"""Options whose values are specific to one machine, and do not affect the result."""

_COMMAND: Final = re.compile(r"^- Command: `(.*)`$", re.MULTILINE)


def read_results() -> dict[str, str]:
    """Return the text of each recorded result, in the order of their names."""
    return dict(sorted((file.stem, file.read_text()) for file in RESULTS.glob("*.md")))


def commands_to_run(results: Iterable[str], revision: str) -> list[str]:
    """Return the commands of the results that were not measured at this revision, each once."""
    outdated = (text for text in results if f", {revision}\n" not in text)
    return list(dict.fromkeys(command for text in outdated for command in _COMMAND.findall(text)))


def command_of(module: str, words: Sequence[str]) -> str:
    """Return the make command that repeats `python -m MODULE WORDS`."""
    name = module.rpartition(".")[2].replace("_", "-")
    target = "bench" if name == "postgres" else f"bench NAME={name}"
    options = [
        word
        for previous, word in zip(("", *words), words, strict=False)
        if previous not in _PLACES and word.partition("=")[0] not in (*_PLACES, "--write")
    ]
    return f'make {target} ARGS="{shlex.join(options)}"' if options else f"make {target}"
