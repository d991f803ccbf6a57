"""Draws ratios of throughput as an SVG bar chart. Pure."""

from collections.abc import Sequence
from html import escape
from typing import Final, NamedTuple

_WIDTH, _MARGIN, _ROW = 800, 20, 26
_BARS_LEFT, _BARS_WIDTH = 340, 220

# The chart has its own background, because a page's theme may differ from the browser's.
_STYLE: Final = """\
text { font: 14px system-ui, Helvetica, Arial, sans-serif; fill: #1f2328 }
line { stroke: #1f2328; stroke-dasharray: 3 3 }
.title { font-weight: bold } .note { font-size: 12px; fill: #59636e }
.back { fill: #ffffff } .faster { fill: #3d8bdb } .slower { fill: #e08632 }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 } line { stroke: #e6edf3 } .note { fill: #9da7b1 } .back { fill: #14181f }
}"""


class Bar(NamedTuple):
    """Sixfold's throughput in one workload, as a ratio to a peer's."""

    label: str
    ratio: float
    note: str


class Panel(NamedTuple):
    """The bars that were measured under one condition."""

    title: str
    note: str
    bars: Sequence[Bar]


def svg(title: str, panels: Sequence[Panel]) -> str:
    """Draw the panels that have bars, on one scale."""
    unit = _BARS_WIDTH / max([1.0, *(bar.ratio for panel in panels for bar in panel.bars)])
    peer_x, y = round(_BARS_LEFT + unit), 30
    parts = [_text(_MARGIN, y, title)]
    for panel in (each for each in panels if each.bars):
        parts += [_text(_MARGIN, y + 34, panel.title, "title"), _text(_MARGIN, y + 52, panel.note, "note")]
        top = y = y + 64
        for bar in panel.bars:
            parts += _bar(bar, y, round(bar.ratio * unit), peer_x)
            y += _ROW
        parts.append(f'<line x1="{peer_x}" x2="{peer_x}" y1="{top}" y2="{y}"/>')
        y += 14
        parts.append(_text(peer_x, y, "peer = 1", "note", "middle"))
    height = y + _MARGIN
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{_WIDTH}" height="{height}" viewBox="0 0 {_WIDTH} {height}">',
        f"<title>{escape(title)}</title>\n<style>\n{_STYLE}\n</style>",
        '<rect class="back" width="100%" height="100%" rx="8"/>',
    ]
    return "\n".join([*head, *parts, "</svg>\n"])


def _bar(bar: Bar, y: int, width: int, peer_x: int) -> list[str]:
    style = "faster" if bar.ratio >= 1 else "slower"
    return [
        _text(_MARGIN, y + 18, bar.label),
        f'<rect class="{style}" x="{_BARS_LEFT}" y="{y + 4}" width="{width}" height="18"/>',
        _text(max(_BARS_LEFT + width, peer_x) + 6, y + 18, f"{bar.ratio:.2f}", "title"),
        _text(_WIDTH - _MARGIN, y + 18, bar.note, "note", "end"),
    ]


def _text(x: int, y: int, text: str, style: str = "label", anchor: str = "start") -> str:
    return f'<text class="{style}" x="{x}" y="{y}" text-anchor="{anchor}">{escape(text)}</text>'
