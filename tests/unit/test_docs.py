"""The documents agree with the code."""

import re
from pathlib import Path

import pytest

from sixfold.cli.tree import ENTRIES
from tests.harness.command_lines import all_commands
from tests.harness.docs_environment import described_variables, variables_in_code
from tests.harness.docs_links import inline_code, link_exists, relative_links, shell_script, tracked_files
from tests.harness.docs_tables import (
    METRICS_FILES,
    PLACE,
    ROOT,
    TABLES,
    pages,
    with_current_tables,
)


def _name(file: Path) -> str:
    return str(file.relative_to(ROOT))


@pytest.mark.parametrize("page", pages(), ids=_name)
def test_tables_are_those_of_the_code(page: Path) -> None:
    assert page.read_text() == with_current_tables(page.read_text()), "run `make docs`"


def test_every_table_stands_once() -> None:
    found = [place[2] for page in pages() for place in PLACE.finditer(page.read_text())]
    assert sorted(found) == sorted(TABLES)


def test_the_index_links_every_page() -> None:
    index = ROOT / "docs/README.md"
    linked = {(index.parent / link.partition("#")[0]).resolve() for link in relative_links(index)}
    assert set(pages()) - linked - {index} == set()


@pytest.mark.parametrize("page", sorted({*tracked_files("*.md"), *pages()}), ids=_name)
def test_relative_links_and_anchors_exist(page: Path) -> None:
    assert [link for link in relative_links(page) if not link_exists(page.parent, link, page)] == []


def test_commands_in_the_manual_exist_and_have_their_options() -> None:
    """tests/cluster/test_tutorial.py runs the first pages. The other examples need buckets or machines."""
    commands = all_commands()
    for page in (ROOT / "README.md", *pages()):
        for text in [*shell_script(page).splitlines(), *inline_code(page)]:
            for name, arguments in re.findall(r"(?:^|until |bin/)sixfold ([a-z][\w-]*)([^;|&#]*)", text):
                if verbs := name in ENTRIES and ENTRIES[name].verbs.split():
                    verb = re.match(r" ([a-z][\w-]*)", arguments)
                    name = f"{name} {verb[1] if verb else verbs[0]}"
                assert name in commands, f"{_name(page)}: {text}"
                options = commands[name].visible
                if name == "run":
                    options, arguments = options + commands["up"].visible, arguments.partition(" -- ")[0]
                known = {flag for it in options for flag in (*it.opts, *it.secondary_opts)}
                used = re.findall(r" (--[\w-]+)", re.sub(r"'[^']*'|\"[^\"]*\"", "", arguments))
                assert set(used) <= {*known, "--help"}, f"{_name(page)}: {text}"


def test_pages_that_source_files_name_exist() -> None:
    broken = [
        (_name(file), link)
        for file in tracked_files(":!*.md", ":!tests/stored")
        for link in re.findall(r"\bdocs/[\w/-]+\.md(?:#[\w-]+)?", file.read_text(errors="replace"))
        if not link_exists(ROOT, link, file)
    ]
    assert broken == []


def test_every_environment_variable_is_described() -> None:
    assert variables_in_code(ROOT) == described_variables(), "edit tests/harness/docs_environment.py"


def test_the_metrics_table_covers_every_module_that_defines_metrics() -> None:
    sources = tracked_files("*.py", ":!tests", ":!bench")
    defines = re.compile(r'MetricFamily|\b(gauge|counter)\(\s*"').search
    defining = {_name(file) for file in sources if defines(file.read_text())}
    assert defining - set(METRICS_FILES) == set()


def test_the_map_lists_every_top_level_package() -> None:
    listed = re.findall(r"^\| `([\w/]+)/` \|", (ROOT / "ARCHITECTURE.md").read_text(), re.MULTILINE)
    assert {file.parent.name for file in ROOT.glob("*/__init__.py")} - set(listed) == set()


def test_the_paths_in_the_architecture_exist() -> None:
    paths = [text for text in inline_code(ROOT / "ARCHITECTURE.md") if "/" in text]
    assert [path for path in paths if not (ROOT / path).exists()] == []


def test_every_test_folder_is_described() -> None:
    folders = {f"{_name(file.parent)}/" for file in ROOT.glob("tests/*/*.py")}
    assert folders - set(inline_code(ROOT / "tests/README.md")) == set()
