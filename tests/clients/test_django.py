"""Django: `migrate` makes the tables of the admin pages, and they work."""

import subprocess
import sys
from pathlib import Path

from tests.harness.postgres_database import Database


def test_migrate_and_the_admin_pages(database: Database) -> None:
    where = (database.host, str(database.port), database.user, database.name)
    done = subprocess.run(
        [sys.executable, "-m", "tests.clients.django_site", "postgresql", *where],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    tables = database.psql(r"\dt")
    for table in ("auth_user", "django_admin_log", "django_migrations", "django_session"):
        assert f"public|{table}|table|sixfold" in tables
