"""Django's `test --parallel` copies its MySQL database with `mysqldump | mysql`."""

import os
import re

import pytest

from runtime.programs import MYSQL
from tests.harness.wheel import ROOT

_SETTINGS = """
import pymysql
pymysql.install_as_MySQLdb()
SECRET_KEY = "unused"
INSTALLED_APPS = ["django.contrib.contenttypes"]
DATABASES = {{"default": {{
    "ENGINE": "django.db.backends.mysql", "HOST": "{0.host}", "PORT": {0.port}, "USER": "{0.user}", "NAME": "main",
    "OPTIONS": {{"read_default_file": "my.cnf"}},
}}}}
"""

_TESTS = """
from django.contrib.contenttypes.models import ContentType
from django.test import TestCase

class First(TestCase):
    def test_reads(self):
        self.assertTrue(ContentType.objects.exists())

class Second(First):
    pass
"""


@pytest.mark.long
@pytest.mark.timeout(300)
def test_parallel_tests_pass_with_the_setting_of_the_guide(programs, running, tmp_path) -> None:
    (setting,) = re.findall(r"```ini\n(.*?)```", (ROOT / "docs/guides/testing.md").read_text(), re.DOTALL)
    with running("mysql").clone() as cluster:
        for name, text in {
            "my.cnf": setting,
            "settings.py": _SETTINGS.format(cluster),
            "tests.py": _TESTS,
        }.items():
            (tmp_path / name).write_text(text)
        words = ["django", "test", "--settings=settings", "--noinput", "--parallel=2"]
        run = programs.start(*words, PATH=f"{MYSQL.installed}/bin:{os.environ['PATH']}")
        output, _ = run.communicate()
    assert run.returncode == 0 and "Ran 2 tests" in output, output
