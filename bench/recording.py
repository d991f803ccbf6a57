"""Runs `sixfold demo`, and writes its output to docs/start/install.md and, animated, to docs/demo.svg.

Each command takes as long in the animation as it took in the run. Only the pauses for reading are added.
"""

import re
import subprocess
import sys
import time
from collections.abc import Sequence
from html import escape
from pathlib import Path
from typing import Final, NamedTuple

_ROOT: Final = Path(__file__).parents[1]
PAGE: Final = _ROOT / "docs/start/install.md"
_BLOCK: Final = re.compile(r"(?<=<!-- make recording -->\n).*?(?=<!-- end -->)", re.DOTALL)

_READ_S: Final = 1.2
_LAST_PICTURE_S: Final = 12.0
_COLUMN_PX, _LINE_PX, _MARGIN_PX = 8.5, 19, 20
_STYLES: Final = {"$": "command", "#": "comment", "acknowledged": "result"}
"""The CSS class of a line, by its first word."""


class Line(NamedTuple):
    """A line of output, and the time at which the animation shows it."""

    at_s: float
    text: str


def record() -> list[Line]:
    lines, began_s, pauses_s = [Line(0.0, "$ sixfold demo")], time.monotonic(), 0.0
    with subprocess.Popen(
        [sys.executable, "-m", "sixfold", "demo"], stdout=subprocess.PIPE, text=True
    ) as demo:
        assert demo.stdout is not None
        for text in demo.stdout:
            print(text, end="")
            if text.startswith(("$", "\n")):
                pauses_s += _READ_S
            lines.append(Line(time.monotonic() - began_s + pauses_s, text.rstrip()))
    if demo.returncode != 0:
        sys.exit("the demo has failed, so nothing was written")
    return lines


def svg(lines: Sequence[Line]) -> str:
    """Draw a terminal in which the lines appear one by one. A viewer without animations shows all of them."""
    width = round(max(len(line.text) for line in lines) * _COLUMN_PX) + 2 * _MARGIN_PX
    height = len(lines) * _LINE_PX + 2 * _MARGIN_PX
    total_s = lines[-1].at_s + _LAST_PICTURE_S
    frames = texts = ""
    for number, (at_s, text) in enumerate(lines):
        frames += f"@keyframes l{number} {{ 0% {{ opacity: 0 }} {at_s / total_s:.2%} {{ opacity: 1 }} }}\n"
        texts += (
            f'<text x="{_MARGIN_PX}" y="{_MARGIN_PX + 14 + number * _LINE_PX}" xml:space="preserve"'
            f' class="{_STYLES.get(text.partition(" ")[0], "output")}" style="animation-name: l{number}">'
            f"{escape(text)}</text>\n"
        )
    return f"""\
<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}">
<title>A run of sixfold demo</title>
<style>
text {{ font: 14px Menlo, Consolas, "DejaVu Sans Mono", monospace; white-space: pre; animation: {total_s:.1f}s step-end infinite }}
.output {{ fill: #aab4c0 }}
.command {{ fill: #ffffff; font-weight: bold }}
.comment {{ fill: #62c8e0 }}
.result {{ fill: #62dc84; font-weight: bold }}
@media (prefers-reduced-motion) {{ text {{ animation: none !important }} }}
{frames}</style>
<rect width="100%" height="100%" rx="8" fill="#14181f"/>
{texts}</svg>
"""


def with_output(page: str, lines: Sequence[Line]) -> str:
    block = "\n".join(["```console", *(line.text for line in lines), "```", ""])
    changed, places = _BLOCK.subn(lambda _: block, page)
    if places != 1:
        sys.exit(f"{PAGE} needs one block from <!-- make recording --> to <!-- end -->")
    return changed


def main() -> None:
    lines = record()
    PAGE.write_text(with_output(PAGE.read_text(), lines))
    (_ROOT / "docs/demo.svg").write_text(svg(lines))


if __name__ == "__main__":
    main()
