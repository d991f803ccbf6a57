"""What `import`, `diff`, `undo` and `restore-table` name or refuse in MySQL, on plain servers."""

from datetime import datetime

import pymysql
import pytest
import pytz

from cluster.engine import Login
from cluster.errors import CommandFailed
from cluster.imports import Import
from operations.comparison.compare import compare
from operations.importing.findings import Handling
from operations.mysql import history
from operations.mysql.imports.time_zones import offsets_of, zone_with
from tests.exact import mysql_judge as judge
from tests.exact import mysql_seeds as seeds
from tests.exact.mysql_servers import plain_mysql, run

pytestmark = pytest.mark.long

_SETTINGS = {
    "time_zone": "Europe/Berlin",
    "event_scheduler": "ON",
    "div_precision_increment": 4,
    "autocommit": 1,
    "innodb_ft_result_cache_limit": 2_000_000_000,
}
_DAYS = "CREATE TABLE t (n int PRIMARY KEY, at timestamp NULL, day date AS (date(at)) STORED)"
_IN_UTC = "INSERT INTO t (n, at) VALUES (1, '2024-01-01 23:30')"


@pytest.fixture(scope="module")
def running():
    with seeds.two_servers() as servers:
        yield servers


@pytest.fixture
def source(running):
    running[0].reset(_SETTINGS)
    return running[0]


@pytest.fixture
def target(running):
    running[1].reset(_SETTINGS)
    return running[1]


def _query(server, statement):
    with server.root() as session:
        session.select_db("shop")
        return judge.query(session, statement)


def _report(source):
    with seeds.importer_of(source) as importer:
        return importer.inspect()


def _items(source, handling):
    return {f"{each.kind} {each.name}" for each in _report(source).inventory if each.handling is handling}


def test_the_inventory_names_or_refuses_what_is_not_carried(source):
    with source.root() as root:
        run(root, "CREATE DATABASE other", "CREATE TABLE mysql.notes (n int)", "SET GLOBAL autocommit = 0")
        run(
            root,
            "CREATE ROLE clerk",
            "GRANT SELECT ON `sh%`.* TO clerk",
            "CREATE USER ann, stranger",
            "GRANT clerk TO ann",
        )
        run(root, "CREATE VIEW shop.of_root AS SELECT 1", "SET GLOBAL event_scheduler = OFF")
    source.run(
        "CREATE TABLE other.t (n int PRIMARY KEY)",
        "CREATE TABLE t (n int, m int, CONSTRAINT outward FOREIGN KEY (n) REFERENCES other.t (n))",
        "ANALYZE TABLE t UPDATE HISTOGRAM ON m",
        "CREATE TABLE unsafe (n int) ENGINE=MyISAM",
        "CREATE VIEW foreign_rows AS SELECT n, md5(n) FROM other.t",
        "CREATE EVENT idle ON SCHEDULE EVERY 1 SECOND DO DO 0",
    )
    assert _items(source, Handling.REFUSED) == {
        "table unsafe",
        "view foreign_rows",
        "server setting autocommit",
    }
    assert _items(source, Handling.NAMED) == {
        "account 'ann'@'%'",
        "account 'app'@'%'",
        "account 'clerk'@'%'",
        "database other",
        "event idle",
        "foreign key t.outward",
        "histogram t.m",
        "table mysql.notes",
        "view of_root",
    }
    report = _report(source)
    assert "t.outward" in report.follow_problems[0]
    assert report.settings["event_scheduler"] == "OFF"
    assert list(report.unfit_versions) == ["9.6"] and "MD5()" in report.unfit_versions["9.6"]
    with source.root() as root:
        run(root, "DROP TABLE mysql.notes", "DROP USER clerk, ann, stranger")


def test_the_zone_of_the_sources_machine_is_carried_exactly_or_refused():
    """Africa/Ceuta has had Berlin's offsets since 1986, and sorts before it."""
    local = f"SELECT {', '.join(f'from_unixtime({it})' for it in range(0, 2**31, 3_000_000))}"
    with plain_mysql(system_zone="Europe/Berlin") as source, source.root() as root:
        source.reset()
        run(root, "CREATE EVENT shop.nightly ON SCHEDULE EVERY 1 DAY DO DO 0")
        assert _items(source, Handling.REFUSED) == {"time zone of event nightly"}
        run(root, "SET time_zone = 'Europe/Berlin'", "ALTER EVENT shop.nightly ON SCHEDULE EVERY 1 DAY")
        assert _items(source, Handling.REFUSED) == set()
        zone = _report(source).settings["default_time_zone"]
        chosen = pytz.timezone(zone)
        expected = [
            datetime.fromtimestamp(it, chosen).replace(tzinfo=None) for it in range(0, 2**31, 3_000_000)
        ]
        run(root, "SET time_zone = 'SYSTEM'")
        assert list(judge.query(root, local)[0]) == expected
        offsets = offsets_of(root, "SYSTEM")
    assert offsets[:2] == [(0, 3600), (323_830_800, 7200)]
    assert zone_with([offsets[0], (offsets[1][0] + 1, 7200), *offsets[2:]]) == ""


def test_each_difference_is_found_in_both_directions(source, target):
    source.run(
        "CREATE TABLE t (n int PRIMARY KEY, name varchar(9), f float DEFAULT 1234567)",
        "CREATE TABLE documents (j json)",
        "CREATE TABLE legacy (s varchar(9) CHARSET sjis)",
        "INSERT INTO documents VALUES (JSON_ARRAY(19.99))",
        "INSERT INTO legacy VALUES (_sjis X'8740')",
        "CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW SET @a = 'A'",
        "CREATE PROCEDURE p() DO 0",
    )
    assert seeds.copy(source, target) == []
    target.run(
        "ALTER TABLE t MODIFY name varchar(9) COLLATE utf8mb3_bin, ALTER f SET DEFAULT 1234570",
        "DELETE FROM documents",
        "INSERT INTO documents VALUES ('[19.99]')",
        "UPDATE legacy SET s = _sjis X'8741'",
        "DROP TRIGGER g",
        "CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW SET @a = 'a'",
        "DROP PROCEDURE p",
        "CREATE VIEW v AS SELECT 1",
    )
    with target.root() as root, seeds.importer_of(source) as importer:
        run(root, "SET GLOBAL time_zone = '+01:00', GLOBAL div_precision_increment = 5")
        run(root, "CREATE USER extra", "GRANT SELECT (name) ON shop.t TO extra")
        found = dict(importer.differences(seeds.as_server(target)))
        run(root, "DROP USER extra")
    assert set(found) == {
        "table shop.t",
        "trigger shop.g",
        "procedure shop.p",
        "view shop.v",
        "account 'extra'@'%'",
        "rows of shop.documents",
        "rows of shop.legacy",
        "server setting time_zone",
        "server setting div_precision_increment",
    }
    assert (
        "+name COLLATE utf8mb3_bin" in found["table shop.t"] and "-f DEFAULT 1234567" in found["table shop.t"]
    )


@pytest.mark.parametrize(
    ("statements", "column"),
    [
        ((_DAYS, _IN_UTC), "day"),
        (("CREATE TABLE t (doc json)", "INSERT INTO t VALUES (JSON_ARRAY(TIME '40:00:00'))"), "doc"),
        (
            (
                "CREATE TABLE t (b bit(3), doc json)",
                "INSERT INTO t VALUES (5, NULL)",
                "UPDATE t SET doc = JSON_ARRAY(b)",
            ),
            "doc",
        ),
    ],
)
def test_a_value_that_cannot_be_written_is_refused_with_its_column(source, target, statements, column):
    source.run(*statements)
    with pytest.raises(CommandFailed, match=rf"shop\.t: .* {column} "):
        seeds.copy(source, target)
    target.reset()
    with pytest.raises(CommandFailed, match=f" {column} "):
        seeds.undo(source, ["DELETE FROM t"])
    assert _query(source, "SELECT count(*) FROM t") == [(0,)]
    source.run(*statements[1:])
    with pytest.raises(CommandFailed, match=f" {column} "):
        seeds.restore(source, target, "t")
    assert _query(target, "SHOW TABLES") == []


def test_a_single_copy_runs_no_event(source, target):
    source.run("CREATE EVENT ` PRESERVE ENABLE x` ON SCHEDULE EVERY 1 SECOND DO DO 0")
    with seeds.importer_of(source) as importer:
        importer.copy(Import("test", importer.inspect().source, follows=False), seeds.as_server(target))
    found = _query(target, "SELECT event_name, status, last_executed FROM information_schema.events")
    assert found == [(" PRESERVE ENABLE x", "DISABLED", None)]


def test_diff_sees_changes_that_have_the_same_text(source):
    source.run(
        "CREATE TABLE t (n int PRIMARY KEY, s char(1) CHARSET gbk, e enum('', 'a'), j json, at timestamp NULL)",
        "INSERT INTO t VALUES (1, _gbk X'AAA1', 0, JSON_ARRAY(DATE '2024-02-29'), '2024-10-27 00:30')",
    )
    changes = []
    with history.reader(seeds.as_server(source)) as old:
        source.run("UPDATE t SET s = _gbk X'AAA2', e = 1, j = CAST(j AS CHAR), at = '2024-10-27 01:30'")
        with history.reader(seeds.as_server(source)) as new:
            compare(
                old, new, on_change=lambda _, change: changes.append((change.old.values, change.new.values))
            )
    assert changes == [
        (
            ("1", "_gbk 0xaaa1", "_number 0", '["2024-02-29"] /* DATE */', "2024-10-27 00:30:00"),
            ("1", "_gbk 0xaaa2", "_number 1", '["2024-02-29"]', "2024-10-27 01:30:00"),
        )
    ]


@pytest.mark.parametrize("generated", ["", ", hour int AS (hour(at))"])
@pytest.mark.parametrize(
    "mistake", ["UPDATE t SET n = 3 WHERE n = 2", "UPDATE t SET n = -n", "DELETE FROM t"]
)
def test_undo_tells_keys_with_the_same_local_time_apart(source, generated, mistake):
    source.run(
        f"CREATE TABLE t (at timestamp PRIMARY KEY, n int{generated})",
        "INSERT INTO t (at, n) VALUES ('2024-10-27 00:30', 1), ('2024-10-27 01:30', 2)",
    )
    seeds.undo(source, [mistake])
    assert _query(source, "SELECT unix_timestamp(at), n FROM t") == [(1729989000, 1), (1729992600, 2)]


def test_undo_puts_no_default_in_place_of_null(source, target):
    source.run("CREATE TABLE t (n int PRIMARY KEY, m int)", "INSERT INTO t VALUES (1, NULL), (2, NULL)")
    seeds.copy(source, target)
    with pytest.raises(CommandFailed, match="cannot be null"):
        seeds.undo(source, ["DELETE FROM t", "ALTER TABLE t MODIFY m int NOT NULL"], target)
    assert _query(source, "TABLE t") == []


def test_undo_advances_a_counter_that_truncate_has_reset(source, target):
    source.run("CREATE TABLE t (n int PRIMARY KEY AUTO_INCREMENT)", "INSERT INTO t VALUES (1), (9)")
    source.run("DELETE FROM t WHERE n = 9")
    seeds.copy(source, target)
    seeds.undo(source, ["TRUNCATE t"], target)
    source.run("INSERT INTO t VALUES (NULL)")
    assert _query(source, "TABLE t") == [(1,), (10,)]


def test_restore_table_names_what_it_does_not_bring_back(source, target):
    source.run(
        "CREATE TABLE t (n int PRIMARY KEY)",
        "CREATE TABLE kept (n int, FOREIGN KEY (n) REFERENCES t (n))",
        "CREATE TABLE freed (n int, CONSTRAINT link FOREIGN KEY (n) REFERENCES t (n))",
        "CREATE VIEW v AS SELECT n FROM t",
        "CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW DO 0",
    )
    seeds.copy(source, target)
    target.run(
        "INSERT INTO t VALUES (1)",
        "INSERT INTO kept VALUES (1)",
        "ALTER TABLE freed DROP FOREIGN KEY link",
        "SET foreign_key_checks = 0",
        "DROP TABLE t",
        "DROP VIEW v",
        "CREATE TRIGGER g BEFORE INSERT ON kept FOR EACH ROW DO 0",
    )
    notices = seeds.restore(source, target, "t")
    for notice, name in zip(
        notices, ("trigger g", "foreign key link", "view shop.v", "rows of shop.kept"), strict=True
    ):
        assert name in notice


def test_a_trigger_that_fails_leaves_no_table(source, target):
    with source.root() as root:
        run(
            root,
            "CREATE TABLE shop.t (n int)",
            "CREATE TRIGGER shop.g BEFORE INSERT ON shop.t FOR EACH ROW DO 0",
        )
    clone, live = seeds.as_server(source), seeds.as_server(target)
    with target.root() as root, history.reader(clone) as reader:
        run(root, "CREATE USER IF NOT EXISTS plain", "GRANT ALL ON shop.* TO plain")
        [table] = reader.tables().values()
    with pytest.raises(pymysql.Error, match="privilege"):  # it may not name root as a definer
        history.restore_table(clone, live._replace(login=Login("plain", "shop")), table, table.name, print)
    _query(target, "DROP USER plain")
    assert _query(target, "SHOW TABLES") == []


@pytest.mark.parametrize(
    ("setting", "parser"),
    [
        ("innodb_ft_enable_stopword = OFF", ""),
        ("innodb_ft_enable_stopword = OFF", "WITH PARSER ngram"),
        ("innodb_ft_user_stopword_table = 'shop/words'", ""),
    ],
)
def test_other_stopwords_are_found_and_the_advice_works(source, target, setting, parser):
    source.run(
        "CREATE TABLE words (value varchar(30)); INSERT INTO words VALUES ('band'), ('the'), ('who'), ('日本語')",
        "CREATE TABLE usual (a text CHARSET latin1, b text, FULLTEXT (a), FULLTEXT (b) INVISIBLE)",
        f"SET {setting}; CREATE TABLE t (body text, FULLTEXT f (body) {parser})",
        "INSERT INTO t VALUES ('the who is a band'); INSERT INTO usual SELECT body, body FROM t",
    )
    assert "stopwords of the full-text index t.f" in _items(source, Handling.NAMED)
    assert [each.name for each in seeds.copy(source, target)] == ["full-text index of shop.t"]
    target.run(f"SET {setting}; ALTER TABLE t FORCE")
    with seeds.importer_of(source) as importer:
        assert importer.differences(seeds.as_server(target)) == []
    assert "full-text index of shop.copy" in seeds.restore(source, target, "t", "copy")[0]
    assert seeds.restore(source, target, "usual", "same") == []


@pytest.mark.parametrize(
    ("setting", "create"),
    [
        ("sql_mode = 'PIPES_AS_CONCAT'", "PROCEDURE p() SELECT 1 || 0"),
        ("NAMES latin1", "TRIGGER g BEFORE INSERT ON t FOR EACH ROW DO 0"),
        ("collation_connection = utf8mb4_bin", "VIEW v AS SELECT 'a' = 'A' AS same"),
        ("time_zone = '+09:00'", "EVENT e ON SCHEDULE AT '2037-01-01' DO DO 0"),
    ],
)
def test_the_creating_sessions_settings_are_compared_and_copied(source, target, setting, create):
    source.run("CREATE TABLE t (n int)", f"SET {setting}", f"CREATE {create}")
    target.run("CREATE TABLE t (n int)", f"CREATE {create}")
    assert history.schema_text(seeds.as_server(source)) != history.schema_text(seeds.as_server(target))
    with seeds.importer_of(source) as importer:
        assert len(importer.differences(seeds.as_server(target))) == 1
    assert seeds.copy(source, target) == []


def test_a_word_with_too_many_results_counts_as_found(source):
    source.reset({"innodb_ft_result_cache_limit": 1_000_000})
    source.run("CREATE TABLE t (body text)", "INSERT INTO t VALUES ('common')")
    source.run(
        *["INSERT INTO t TABLE t"] * 15,
        "ALTER TABLE t ADD FULLTEXT (body) WITH PARSER ngram",
        "DELETE FROM t LIMIT 1",
    )
    with pytest.raises(pymysql.Error, match="cache limit"):
        source.run("SELECT 1 FROM t WHERE MATCH (body) AGAINST ('common' IN BOOLEAN MODE) LIMIT 1")
    with history.reader(seeds.as_server(source)) as old, history.reader(seeds.as_server(source)) as new:
        assert compare(old, new) == []


def test_a_restored_trigger_with_another_database_collation_is_named(source, target):
    source.run("CREATE TABLE t (n int)", "CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW DO 0")
    target.run("ALTER DATABASE shop COLLATE utf8mb4_bin")
    assert "trigger g have the database's collation utf8mb4_bin" in seeds.restore(source, target, "t")[0]


def test_the_storage_of_a_partition_belongs_to_its_table(source):
    source.run("CREATE TABLE `é-/t` (n int) PARTITION BY HASH (n) PARTITIONS 2; CREATE TABLE `a#p#b` (n int)")
    with history.reader(seeds.as_server(source)) as reader:
        names = sorted(each.name for each in reader.storage().values() if each.schema == "shop")
    assert names == ["a#p#b", "é-/t", "é-/t"]
