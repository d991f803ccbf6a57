"""Generated MySQL databases come out of `import`, `undo`, `restore-table` and `upgrade` as they were."""

import pytest

from operations.mysql.imports.catalogs import CATALOGS
from tests.exact import mysql_judge as judge
from tests.exact import mysql_seeds as seeds
from tests.exact.mysql_servers import VERSIONS, plain_mysql

pytestmark = pytest.mark.timeout(900)

_CATALOGS = """
SELECT lower(concat(table_schema, '.', table_name)) FROM information_schema.tables
 WHERE table_schema IN ('mysql', 'information_schema')
"""


def _unclassified_catalogs(server):
    with server.root() as session:
        return {name for (name,) in judge.query(session, _CATALOGS)} - CATALOGS


def test_a_short_seed():
    with seeds.two_servers() as (source, target):
        assert _unclassified_catalogs(source) == set()
        seeds.without_deployment(source, target, 0, tables=2)


@pytest.mark.long
@pytest.mark.parametrize("version", VERSIONS)
def test_each_version_on_plain_servers(version):
    with seeds.two_servers(version, max(version, "8.0")) as (source, target):
        assert _unclassified_catalogs(source) == set()
        for seed in range(1, 4):
            seeds.without_deployment(source, target, seed)


@pytest.mark.long
@pytest.mark.parametrize(("seed", "version"), list(enumerate(VERSIONS)))
def test_each_version_through_the_commands(tmp_path, seed, version):
    with seeds.deployment(tmp_path) as cluster, plain_mysql(version) as source:
        seeds.commands(cluster, source, seed)
