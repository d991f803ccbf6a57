"""Runs the tests of django_site.py with Django's test runner, and prints the seconds of each phase as JSON.

Run as `python -m tests.clients.django_suite BACKEND HOST PORT USER DATABASE`. bench/throughput/many_tables_suites.py does that.
"""

import json
import sys
import time
import unittest
from contextlib import contextmanager

from django.test import TestCase, TransactionTestCase
from django.test.runner import DiscoverRunner

from tests.clients import django_site

_TESTS = 20


def _tests(base):
    class AdminPages(base):
        """Adds, finds and deletes a group."""

        def test(self):
            django_site.work_in_the_admin()

    return unittest.TestSuite(AdminPages("test") for _ in range(_TESTS))


def main(*where: str) -> None:
    seconds = {}

    @contextmanager
    def phase(name):
        began_s = time.monotonic()
        yield
        seconds[name] = time.monotonic() - began_s

    django_site.configure(*where)
    runner = DiscoverRunner(verbosity=0, interactive=False)
    runner.setup_test_environment()
    with phase("create the database and migrate"):
        databases = runner.setup_databases(serialized_aliases=())
    for name, base in ("roll back", TestCase), ("commit and flush", TransactionTestCase):
        with phase(f"{_TESTS} tests that {name}"):
            assert runner.run_suite(_tests(base)).wasSuccessful()
    with phase("drop the database"):
        runner.teardown_databases(databases)
    print(json.dumps(seconds))


if __name__ == "__main__":
    main(*sys.argv[1:])
