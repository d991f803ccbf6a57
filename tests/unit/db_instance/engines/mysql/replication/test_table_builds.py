"""Which tables count as newly built. The names are as information_schema.innodb_tables prints them."""

import pytest

from cluster.engines.table_name import TableName
from db_instance.engines.mysql.replication.table_builds import builds_of, tables_named

_CATALOG = {1: "sys/sys_config", 16: "d/t", 17: "d/p#p#p0", 18: "d/p#p#p1"}


@pytest.mark.parametrize(
    ("catalog", "new"),
    [
        (_CATALOG, []),
        ({16: "d/renamed", 20: "d/#sql-ib16-4711", 21: "mysql/own"}, []),
        ({18: "d/p#p#p1", 20: "d/p#p#p2"}, []),
        ({20: "d/t"}, ["d/t"]),
        ({20: "d/p#p#p0", 21: "d/p#p#p1"}, ["d/p"]),
        ({16: "d/t", 20: "d/fts_0000000000000010_00000000000000a1_index_1"}, ["d/t"]),
    ],
)
def test_only_a_rebuild_or_a_full_text_index_needs_a_comparison(catalog, new):
    assert [name for name, it in builds_of(catalog.items()).items() if it.is_new(_CATALOG.keys())] == new


def test_encoded_names_lead_to_their_tables():
    tables = {
        "d@002d@0p/T@002f@0p@0023p@0023x@0020@4e2d": TableName("d-é", "T/é#p#x 中"),
        "d/con@@@": TableName("d", "con"),
        "d/c@002en": TableName("d", "c.n"),
        "d/c@0pn": TableName("d", "cén"),
    }
    for stored, table in tables.items():
        assert tables_named(stored, tables.values()) == [table]
