"""Every extension that comes with the server."""

import psycopg
import pytest

from runtime.programs import POSTGRES
from tests.harness.postgres_database import Database

EXTENSIONS = sorted(path.stem for path in POSTGRES.installed.glob("share/**/extension/*.control"))


@pytest.mark.parametrize("name", [*EXTENSIONS, "aws_s3"])
def test_create_extension(database: Database, name: str) -> None:
    with psycopg.connect(database.conninfo, autocommit=True) as connection:
        connection.execute(f'CREATE EXTENSION IF NOT EXISTS "{name}" CASCADE')
        found = connection.execute(
            "SELECT installed_version FROM pg_available_extensions WHERE name = %s", (name,)
        )
        assert found.fetchone() != (None,)
