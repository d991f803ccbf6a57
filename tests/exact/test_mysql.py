"""Generated MySQL databases come out of `import`, `undo` and `restore-table` as they were, on plain servers."""

import pytest

from operations.importing.findings import Handling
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


@pytest.mark.nightly
@pytest.mark.parametrize("version", VERSIONS)
def test_each_version_on_plain_servers(version):
    with seeds.two_servers(version, max(version, "8.0")) as (source, target):
        assert _unclassified_catalogs(source) == set()
        seeds.without_deployment(source, target, 1)


@pytest.mark.nightly
def test_code_of_5_7_that_would_get_another_collation_is_refused():
    with plain_mysql("5.7") as source:
        source.reset()
        view = "CREATE VIEW {} AS SELECT CONVERT('a ' USING utf8mb4) {} = 'a' AS is_equal"
        source.run(view.format("bare", ""), view.format("exact", "COLLATE utf8mb4_general_ci"))
        with seeds.importer_of(source) as importer:
            refused = [item for item in importer.inspect().inventory if item.handling is Handling.REFUSED]
        assert {f"{item.kind} {item.name}" for item in refused} == {"default collation in bare"}
