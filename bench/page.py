"""The benchmarks page. A script replaces the text between `<!-- bench: NAME -->` and the next `<!-- end -->`."""

import re
import shlex
from collections.abc import Sequence
from typing import Final

from bench.errors import BenchFailed
from bench.sixfold_side import REPOSITORY

PAGE: Final = REPOSITORY / "docs/reference/benchmarks.md"

_PLACES: Final = ("--dir", "--keep", "--keep-logs", "--base-port")
"""Options whose values are specific to one machine, and do not affect the result."""

_RUN: Final = "run"
"""The section that describes the commit and the machine of a whole run."""

_SECTION: Final = re.compile(r"<!-- bench: \S+ -->\n(.*?)<!-- end -->", re.DOTALL)
_COMMAND: Final = re.compile(r"^- Command: `(.*)`$", re.MULTILINE)
_DESCRIPTION: Final = re.compile(r"^- Measured: (.*)\n- Machine: (.*)\n", re.MULTILINE)


def with_section(page: str, name: str, text: str) -> str:
    """Replace a section. Blank lines surround the text, because MkDocs would take an adjacent marker for a row of a
    table."""
    found = re.search(f"<!-- bench: {re.escape(name)} -->\n(.*?)<!-- end -->", page, re.DOTALL)
    if found is None:
        raise BenchFailed(f"{PAGE.name} has no section {name!r}, so --write cannot record this measurement")
    return f"{page[: found.start(1)]}\n{text}\n{page[found.end(1) :]}"


def commands_to_run(page: str, revision: str) -> list[str]:
    """Return the commands of the sections that were not measured at this revision, each once."""
    outdated = (text for text in _SECTION.findall(page) if f", {revision}\n" not in text)
    return list(dict.fromkeys(command for text in outdated for command in _COMMAND.findall(text)))


def as_one_run(page: str) -> str:
    """Replace the sections' descriptions of the commit and the machine with one for the whole page."""
    page = with_section(page, _RUN, "")
    measured, machines = zip(*_DESCRIPTION.findall(page), strict=True)
    parts = dict.fromkeys(part for machine in machines for part in machine.split("; "))
    description = f"- Measured: {min(measured)}\n- Machine: {'; '.join(parts)}\n"
    return with_section(_DESCRIPTION.sub("", page), _RUN, description)


def without_padding(text: str) -> str:
    """Remove the alignment of tables, which only a terminal needs."""
    return re.sub(r"-{4,}", "---", re.sub(r" {2,}", " ", text))


def command_of(module: str, words: Sequence[str]) -> str:
    """Return the make command that repeats `python -m MODULE WORDS`."""
    target = module.removesuffix(".run").replace(".", " NAME=").replace("_", "-")
    options = [
        word
        for previous, word in zip(("", *words), words, strict=False)
        if previous not in _PLACES and word.partition("=")[0] not in (*_PLACES, "--write")
    ]
    return f'make {target} ARGS="{shlex.join(options)}"' if options else f"make {target}"
