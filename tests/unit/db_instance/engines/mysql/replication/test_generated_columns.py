"""Which generated columns depend on the session. The expressions are as MySQL prints them."""

import pytest

from db_instance.engines.mysql.replication.generated_columns import session_dependent


def _found(*elements):
    columns = (
        "`n` int",
        "`doc` json",
        "`f` double",
        "`Ts` timestamp NULL",
        "`dt` datetime",
        "`d` int DEFAULT ((`n` / 2))",
    )
    return session_dependent(f"CREATE TABLE `t` ({', '.join((*columns, *elements))}) ENGINE=InnoDB")


@pytest.mark.parametrize(
    ("type", "expression", "setting"),
    [
        ("decimal(10,2)", "(`n` / 3)", "div_precision_increment"),
        ("blob", "aes_encrypt(_utf8mb4'a',`n`)", "block_encryption_mode"),
        ("int", "extract(week from `dt`)", "default_week_format"),
        ("date", "cast(`ts` as date)", "time_zone"),
        ("datetime", "`Ts`", "time_zone"),
        ("int", "hour(json_unquote(`doc`))", "time_zone"),
        ("timestamp", "`dt`", "time_zone"),
        ("datetime", "from_unixtime(`n`)", "time_zone"),
        ("double", "(`f` / 3)", None),
        ("int", "(`n` DIV 0.3)", None),
        ("int", "week(`dt`,0)", None),
        ("date", "cast(`dt` as date)", None),
        ("int", "(`Ts` is null)", None),
        ("timestamp", "coalesce(`Ts`,`Ts`)", None),
        ("text", r"concat(_utf8mb4'ts',_utf8mb4'it\'s /')", None),
    ],
)
def test_a_stored_column_is_named_with_its_setting(type, expression, setting):
    found = _found(f"`g` {type} GENERATED ALWAYS AS ({expression}) STORED")
    assert found == ({"g": [setting]} if setting else {})


def test_a_virtual_column_counts_only_where_its_value_is_stored():
    virtual = "`v` int GENERATED ALWAYS AS ((`n` / 2)) VIRTUAL"
    assert not _found(virtual, "PRIMARY KEY (`n`)", "KEY `k` (`Ts`)", "CONSTRAINT `c` CHECK ((`n` / 2))")
    assert _found(virtual, "UNIQUE KEY `k` (`n`,`v` DESC)").keys() == {"v"}
    assert _found(virtual, "KEY `k` (((`v` + 1)),`n`)").keys() == {"k"}
    assert _found(virtual, "`s` int GENERATED ALWAYS AS ((`v` + 1)) STORED").keys() == {"s"}
