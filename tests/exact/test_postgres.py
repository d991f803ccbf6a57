"""Generated PostgreSQL databases come out of `undo`, `restore-table` and `upgrade` as they were."""

import psycopg
import pytest

from tests.exact import postgres_scenarios as scenarios
from tests.exact import postgres_values as values
from tests.harness.shared_deployment import reset

pytestmark = pytest.mark.timeout(900)


@pytest.fixture(scope="module")
def cluster(shared_deployment):
    return reset(shared_deployment)


def test_the_generator_has_every_built_in_type(cluster):
    with psycopg.connect(cluster.dsn) as session:
        missing = session.execute(
            "SELECT typname FROM pg_type WHERE typtype IN ('b', 'r', 'm') AND typname !~ '^_' AND oid < 16384"
            " AND oid <> ALL (%s::text[]::regtype[])",
            [[*values.BUILT_IN, *values.NOT_UPGRADABLE, *values.WITHOUT_INPUT]],
        )
        assert missing.fetchall() == []


def test_undo_and_restore_table(cluster):
    scenarios.history(cluster, 0, tables=1)


def test_upgrade(tmp_path):
    scenarios.upgrade(tmp_path, range(1))
