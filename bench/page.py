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


def with_section(page: str, name: str, text: str) -> str:
    """Replace a section. Blank lines surround the text, because MkDocs would take an adjacent marker for a row of a
    table."""
    found = re.search(f"<!-- bench: {re.escape(name)} -->\n(.*?)<!-- end -->", page, re.DOTALL)
    if found is None:
        raise BenchFailed(f"{PAGE.name} has no section {name!r}, so --write cannot record this measurement")
    return f"{page[: found.start(1)]}\n{text}\n{page[found.end(1) :]}"


def command_of(module: str, words: Sequence[str]) -> str:
    """Return the make command that repeats `python -m MODULE WORDS`."""
    target = module.removesuffix(".run").replace(".", " NAME=").replace("_", "-")
    options = [
        word
        for previous, word in zip(("", *words), words, strict=False)
        if previous not in _PLACES and word.partition("=")[0] not in (*_PLACES, "--write")
    ]
    return f'make {target} ARGS="{shlex.join(options)}"' if options else f"make {target}"
