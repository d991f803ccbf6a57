"""The comparison of two databases."""

import pytest

from operations.comparison.compare import compare


def _summaries(old, new) -> dict[str, str]:
    return {each.name.name: each.summary for each in compare(old, new)}


def test_changes_are_counted_by_key_or_by_copies(database) -> None:
    database.run(
        "CREATE TABLE keyed (id int PRIMARY KEY, a text, b text)",
        "CREATE TABLE heap (a int, UNIQUE (a))",
        "CREATE TABLE same (a int)",
        "INSERT INTO keyed VALUES (1, 'x', NULL), (2, 'ab', 'c'), (3, 'x', 'x'), (4, NULL, ''), (5, 'x', 'x')",
        "INSERT INTO heap VALUES (NULL), (NULL), (NULL), (1)",
        "INSERT INTO same VALUES (1)",
    )
    span = database.mistake(
        "UPDATE keyed SET a = 'X' WHERE id = 1",
        "UPDATE keyed SET a = 'a', b = 'bc' WHERE id = 2",
        "UPDATE keyed SET a = '', b = NULL WHERE id = 4",
        "UPDATE keyed SET id = 6 WHERE id = 3",
        "DELETE FROM heap",
        "INSERT INTO heap VALUES (NULL), (2)",
        "UPDATE same SET a = 1",
    )
    assert _summaries(*span) == {"keyed": "1 inserted, 3 updated, 1 deleted", "heap": "1 inserted, 3 deleted"}


def test_encoding_collation_column_order_and_settings_do_not_matter(postgres) -> None:
    postgres.run(
        "CREATE DATABASE latin TEMPLATE template0 ENCODING LATIN1",
        "ALTER DATABASE latin SET TimeZone = 'Asia/Tokyo'",
        'CREATE TABLE t (k text COLLATE "und-x-icu" PRIMARY KEY, at timestamptz, added int)',
        "INSERT INTO t VALUES ('é', 'epoch'), ('Z', 'epoch'), ('ü', 'epoch')",
        "CREATE TABLE created AS SELECT 1 AS a",
    )
    latin = postgres.server._replace(login=postgres.server.login._replace(database="latin"))
    with postgres.engine.connect(latin) as connection:
        connection.execute(
            "CREATE SCHEMA s; CREATE TABLE s.t (at timestamptz, k text PRIMARY KEY); CREATE TABLE s.dropped ();"
            " INSERT INTO s.t VALUES ('epoch', 'é'), ('epoch', 'Z'), (NULL, 'ü')"
        )
    with postgres.engine.reader(latin) as old:
        found = _summaries(old, postgres.snapshot())
    postgres.run("DROP DATABASE latin WITH (FORCE)")
    assert found == {
        "t": "1 updated, columns changed",
        "created": "1 inserted, table created",
        "dropped": "table dropped",
    }


def test_an_error_of_the_caller_ends_both_scans(database) -> None:
    database.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1), (2), (3)")
    old, new = database.mistake("UPDATE t SET id = id + 10")
    with pytest.raises(ZeroDivisionError):
        compare(old, new, on_change=lambda *_: 1 / 0)


@pytest.mark.long
def test_values_above_the_sort_buffer_and_keys_with_one_hash(mysql) -> None:
    mysql.run(
        "CREATE TABLE t (id varchar(20) PRIMARY KEY, data longblob, document json)",
        "INSERT INTO t VALUES ('plumless', repeat('x', 40000000), json_array(repeat('y', 9000000)))",
        "INSERT INTO t VALUES ('buckeroo', 'x', NULL)",  # both keys have the same CRC-32
    )
    span = mysql.mistake("UPDATE t SET data = concat(data, 'z')")
    assert _summaries(*span) == {"t": "2 updated"}
