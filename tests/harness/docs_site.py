"""MkDocs hooks for `make docs-site`.

The site has the layout of the repository, so the same relative links work on GitHub and on the site.
Its navigation comes from the index, docs/README.md.
"""

import posixpath
import re
import sys
from pathlib import Path
from typing import Final

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page
from mkdocs.utils import get_relative_url

_ROOT: Final = Path(__file__).resolve().parents[2]
_PUBLISHED: Final = ("*.md", "docs/**/*.*", "bench/README.md", "tests/README.md", "tests/stored/README.md")
_MERMAID: Final = Path(sys.prefix) / "mermaid.min.js"
"""The Makefile downloads it. Without it, the theme loads Mermaid from unpkg.com."""


def on_config(config: MkDocsConfig) -> None:
    """Each section of the index is a section of the navigation. A table row that begins with a link is a page."""
    config.nav = [{"Overview": "README.md"}, {"All pages": "docs/README.md"}]
    for section in (_ROOT / "docs/README.md").read_text().split("\n## ")[1:]:
        rows = re.findall(r"^\| \[(.+?)\]\((.+?)\)", section, re.MULTILINE)
        entries = [{title: posixpath.normpath(f"docs/{link}")} for title, link in rows]
        config.nav.append({section.partition("\n")[0]: entries})


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Replace the files of docs/ by the published files of the whole repository. The theme's files stay."""
    theme = [file for file in files if file.src_dir != config.docs_dir]
    paths = sorted(path.relative_to(_ROOT) for pattern in _PUBLISHED for path in _ROOT.glob(pattern))
    own = [File(str(path), str(_ROOT), config.site_dir, config.use_directory_urls) for path in paths]
    if _MERMAID.exists():
        own.append(File.generated(config, _MERMAID.name, abs_src_path=str(_MERMAID)))
    return Files([*own, *theme])


def on_page_content(html: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    """Load Mermaid only in the pages with a diagram, because it is large."""
    if 'class="mermaid"' not in html or not _MERMAID.exists():
        return html
    return f'{html}<script src="{get_relative_url(_MERMAID.name, page.url)}"></script>'
