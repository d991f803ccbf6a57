"""CI begins with the long tests of what has changed, reaches all others in turn, and keeps its time limit."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.rotation import TESTS_OF, rank

_ROOT = Path(__file__).parents[2]
_FILES = ("tests/aws/test_a.py", "tests/cluster/test_b.py", "tests/machines/test_c.py")


def test_the_table_names_only_folders_and_tests_that_exist():
    for folder, prefixes in TESTS_OF.items():
        assert (_ROOT / folder).is_dir()
        assert all(any(_ROOT.glob(f"tests/{prefix}*")) for prefix in prefixes), folder


def test_without_a_change_each_file_comes_first_on_some_day():
    firsts = {min(_FILES, key=lambda file: rank(file, (), day)) for day in range(30)}
    assert firsts == set(_FILES)


def _commit(repository, path, day):
    (repository / path).parent.mkdir(parents=True, exist_ok=True)
    (repository / path).write_text(f"def test_it():\n    assert {day}\n")
    dated = os.environ | {"GIT_COMMITTER_DATE": f"2020-01-{day:02}T12:00:00Z"}
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
    for words in (["init", "-q"], ["add", path], ["commit", "-qm", path]):
        subprocess.run([*git, *words], cwd=repository, env=dated, check=True)


def _pytest(repository, *options):
    (repository / "pytest.ini").touch()
    words = ["pytest", "--disable-plugin-autoload", "-p", "tests.harness.rotation", *options, repository]
    return subprocess.check_output([sys.executable, "-m", *words], cwd=_ROOT, text=True)


@pytest.mark.parametrize(("changed", "first"), [("api/x.py", 0), ("launcher/x.py", 2), (_FILES[1], 1)])
def test_the_tests_of_the_last_days_changes_come_first(tmp_path, changed, first):
    for path in (*_FILES, "storage_node/x.py"):
        _commit(tmp_path, path, day=1)
    _commit(tmp_path, changed, day=3)
    assert _pytest(tmp_path, "-q", "--collect-only", "--changed-first").startswith(_FILES[first])


@pytest.mark.parametrize(("minutes", "outcome"), [("0", "1 skipped"), ("60", "1 passed")])
def test_no_test_begins_after_the_time_limit(tmp_path, minutes, outcome):
    _commit(tmp_path, _FILES[0], day=1)
    assert outcome in _pytest(tmp_path, "--minutes", minutes)
