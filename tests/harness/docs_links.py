"""Finds the links, anchors and commands of Markdown files, as GitHub renders them."""

import re
import subprocess
from collections import Counter
from functools import cache
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from markdown_it import MarkdownIt
from markdown_it.token import Token

_ROOT: Final = Path(__file__).resolve().parents[2]


def tracked_files(*pathspecs: str) -> list[Path]:
    # The tests run as root, and git distrusts another user's checkout.
    command = ["git", "-c", f"safe.directory={_ROOT}", "ls-files", "-z", "--", *pathspecs]
    names = subprocess.run(command, cwd=_ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout
    return [file for name in names.split("\0") if (file := _ROOT / name).is_file()]


def relative_links(page: Path) -> list[str]:
    """The targets of the page's links and images, except those on other hosts."""
    inline = (child for token in _tokens(page) for child in token.children or ())
    targets = (token.attrs.get("href") or token.attrs.get("src") for token in inline)
    return [unquote(target) for target in targets if target and not urlsplit(target).scheme]


def link_exists(base: Path, link: str, page: Path) -> bool:
    """Whether a link in `page`, relative to the directory `base`, leads to a page, a heading or an image.

    A link to a source file does not count, because the site of `make docs-site` has no source files.
    """
    path, _, anchor = link.partition("#")
    target = (base / path).resolve() if path else page
    if target.suffix == ".md":
        return target.is_file() and (not anchor or anchor in _anchors(target))
    return target.suffix in (".png", ".svg") and target.is_file()


def shell_script(page: Path) -> str:
    """The page's `sh` blocks, in order."""
    return "".join(token.content for token in _tokens(page) if token.type == "fence" and token.info == "sh")


def inline_code(page: Path) -> list[str]:
    inline = (child for token in _tokens(page) for child in token.children or ())
    return [token.content for token in inline if token.type == "code_inline"]


def _anchors(page: Path) -> set[str]:
    tokens, counts = _tokens(page), Counter()
    for opening, heading in zip(tokens, tokens[1:], strict=False):
        if opening.type == "heading_open":
            text = "".join(child.content for child in heading.children)
            counts[re.sub(r"[^\w -]", "", text.lower()).replace(" ", "-")] += 1
    return {f"{name}-{n}" if n else name for name, count in counts.items() for n in range(count)}


@cache
def _tokens(page: Path) -> list[Token]:
    return MarkdownIt().enable("table").parse(page.read_text())
