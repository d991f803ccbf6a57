"""Shows the progress of a long command, without mixing it into the command's result."""

import sys
import time
from typing import Final, Self


class ProgressLine:
    """Progress on standard error: one changing line in a terminal, otherwise a line every few seconds."""

    _EVERY_S: Final = 5.0

    def __init__(self) -> None:
        self._printed_s = time.monotonic()
        self._is_shown = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.clear()

    def show(self, text: str) -> None:
        if sys.stderr.isatty():
            print(f"\r\x1b[K{text:.78}", end="", file=sys.stderr, flush=True)
            self._is_shown = True
        elif time.monotonic() - self._printed_s >= self._EVERY_S:
            print(text, file=sys.stderr)
            self._printed_s = time.monotonic()

    def show_table(self, name: object, done: int, total: int) -> None:
        self.show(f"Comparing table {done + 1} of {total}: {str(name)!r}")

    def clear(self) -> None:
        if self._is_shown:
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)
            self._is_shown = False
