"""The wheel in an application's environment: with the lowest versions, and with pytest-django."""

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.harness.wheel import ROOT, build_wheel

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

_SETTINGS = """
SECRET_KEY = "unused"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth"]
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "real", "HOST": "/nowhere"}}
"""

_DJANGO_TESTS = """
import pytest
from django.contrib.auth.models import Permission, User
from django.db import connection
from django.test import TestCase

def writes_alone():
    assert Permission.objects.exists() and not User.objects.exists()
    User.objects.create(username="ada")

class Classic(TestCase):
    def test_case(self):
        writes_alone()

def test_in_a_transaction(db):
    writes_alone()

def test_that_empties_all_tables(transactional_db):
    writes_alone()

@pytest.mark.django_db(transaction=True)
def test_a_marked_test_in_a_clone(sixfold_clone):
    writes_alone()
    assert "ada" in sixfold_clone.run("sql", "TABLE auth_user")

def test_in_a_clone(sixfold_clone):
    writes_alone()

def test_in_a_database(sixfold_database):
    writes_alone()
    assert connection.settings_dict["NAME"] == sixfold_database.database
"""


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder, project = (
        tmp_path_factory.mktemp("lowest"),
        tomllib.loads((ROOT / "pyproject.toml").read_text())["project"],
    )
    ranges = [*project["dependencies"], *project["optional-dependencies"]["testing"]]
    lowest = [re.sub(r">=([^,]+).*", r"==\1", each) for each in ranges]
    wheel = os.environ.get("SIXFOLD_TEST_WHEEL") or build_wheel(folder)
    subprocess.run([sys.executable, "-m", "venv", folder / "venv"], check=True)
    others = ["django==5.2.*", "pytest-django==4.11.*", "sqlalchemy"]
    subprocess.run([folder / "venv/bin/pip", "install", "--quiet", wheel, *lowest, *others], check=True)
    return folder / "venv/bin/python"


def _run(python: Path, folder: Path, *words: str, **variables: str) -> str:
    inherited = {
        name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "PYTHON"))
    }
    done = subprocess.run(
        [python, *words], cwd=folder, env=inherited | variables, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_the_examples_pass_with_the_lowest_versions(python: Path, tmp_path: Path) -> None:
    _run(
        python, tmp_path, "-m", "pytest", str(ROOT / "examples"), "-p", "no:cacheprovider", "-p", "no:django"
    )
    _run(python, tmp_path, "-c", "from sixfold.testing.containers import SixfoldContainer")
    assert list(python.parents[1].glob("lib/*/site-packages/sixfold/py.typed"))


def test_pytest_django(python: Path, tmp_path: Path, running) -> None:
    (tmp_path / "settings.py").write_text(_SETTINGS)
    (tmp_path / "test_mine.py").write_text(_DJANGO_TESTS)
    (tmp_path / "conftest.py").write_text('pytest_plugins = ["sixfold.testing.django"]\n')
    words = ("-m", "pytest", "--ds=settings", "--sixfold-source=main")
    assert "= 6 passed in" in _run(python, tmp_path, *words, SIXFOLD_DIR=str(running("postgres").folder))
