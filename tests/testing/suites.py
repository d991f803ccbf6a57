"""Writes and runs a user's pytest suite."""

import re
import subprocess
from pathlib import Path
from typing import Final

PLUGIN: Final = 'import os, pytest\npytest_plugins = ["sixfold.testing.fixtures"]\n'

_SQL: Final = """
import os, pytest
from sixfold.testing import CommandFailed

def sql(target, statement):
    with target.connect() as db, db.cursor() as cursor:
        cursor.execute(statement)
        return cursor.description and cursor.fetchone()[0]
"""


def finish(process: subprocess.Popen[str], status: int = 0) -> str:
    output, _ = process.communicate()
    assert process.returncode == status, output
    return output


def until_line(process: subprocess.Popen[str], line: str) -> None:
    assert f"{line}\n" in iter(process.stdout.readline, "")


class Suite:
    """A directory with conftest.py and one file of tests."""

    def __init__(self, programs, folder: Path) -> None:
        self.programs, self.folder = programs, folder

    def write(self, conftest: str, tests: str) -> None:
        (self.folder / "pytest.ini").write_text("[pytest]\nfilterwarnings = error\n")
        (self.folder / "conftest.py").write_text(conftest)
        (self.folder / "test_mine.py").write_text(_SQL + tests)

    def start(self, *options: str, **variables: str):
        words = ["pytest", str(self.folder), "--disable-plugin-autoload", "-p", "xdist", *options]
        return self.programs.start(*words, **variables)

    def run(self, expected: str, *options: str, **variables: str) -> str:
        """Return the output, whose summary must be `expected`."""
        output, _ = self.start(*options, **variables).communicate()
        assert re.search(rf"= {expected} in ", output), output
        return output
