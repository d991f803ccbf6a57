"""The programs mysql and mysqldump, and `sixfold sql` on MySQL."""

import re
import subprocess
from datetime import datetime
from pathlib import Path

SHOP = (Path(__file__).parent / "shop.mysql.sql").read_bytes()
_CHECKSUMS = "CHECKSUM TABLE customer, purchase, diary"


def _must(done):
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_the_printed_command_works(mysql) -> None:
    [command] = [line for line in mysql.printed.splitlines() if " -u sixfold" in line]
    query, folder = (
        "SELECT database(), @@max_connections, char_length('🐬')",
        mysql.cluster.folder.path.parent,
    )
    done = subprocess.run(command, shell=True, input=query.encode(), capture_output=True, cwd=folder)
    assert _must(done).endswith(b"main\t77\t1\n")
    assert f"mysql://sixfold@127.0.0.1:{mysql.cluster.port}/main" in mysql.printed


def test_a_dump_with_default_options_comes_back_and_reaches_the_reader(mysql) -> None:
    _must(mysql.sixfold_sql(stdin=SHOP))
    before = mysql.ask(_CHECKSUMS)
    dump = _must(mysql.run("mysqldump", "--routines", "--events", "main"))
    # Most dumps come from a server where root has made everything.
    dump, objects = re.subn(rb"DEFINER=`sixfold`@`[^`]*`", b"DEFINER=`root`@`localhost`", dump)
    assert objects == 5
    _must(mysql.run("mysql", "-e", "DROP DATABASE main; CREATE DATABASE main"))

    assert b"ERROR 1227" in mysql.run("mysql", "main", stdin=dump).stderr
    assert mysql.ask("SHOW TABLES") == []

    done = mysql.sixfold_sql(stdin=dump)
    _must(done)
    assert b"GTID_PURGED are left out" in done.stderr and b"DEFINER" in done.stderr
    assert mysql.ask(_CHECKSUMS) == mysql.ask_reader(_CHECKSUMS) == before
    mysql.ask("CALL buy(1, 20)")
    assert mysql.ask_reader("SELECT name, total + 0e0 FROM spent") == [("Zoë 🐘", 36.0)]
    assert mysql.ask_reader("SELECT line FROM diary WHERE id = 2") == [("bought; for 24.00",)]
    assert mysql.ask("SELECT event_name, status FROM information_schema.events") == [("tidy", "ENABLED")]


def test_a_dump_without_gtids_needs_only_mysql(mysql) -> None:
    _must(mysql.run("mysql", "main", "-e", "CREATE TABLE t (n int); INSERT INTO t VALUES (7)"))
    dump = _must(mysql.run("mysqldump", "--single-transaction", "--set-gtid-purged=OFF", "main"))
    mysql.ask("DROP TABLE t")
    _must(mysql.run("mysql", "main", stdin=dump))
    assert mysql.ask_reader("TABLE t") == [(7,)]


def test_a_dump_of_all_databases_comes_back(mysql) -> None:
    mysql.ask("CREATE TABLE t (n int PRIMARY KEY) SELECT 7 AS n")
    dump = _must(mysql.run("mysqldump", "--all-databases", "--routines", "--events"))
    mysql.ask("DROP DATABASE main")
    done = mysql.sixfold_sql(stdin=dump)
    _must(done)
    assert b"schema `mysql` is skipped" in done.stderr
    assert mysql.ask_reader("TABLE t") == [(7,)]


def test_text_has_four_bytes_and_files_load(mysql, tmp_path: Path) -> None:
    (tmp_path / "rows.csv").write_text("1,🐬\n2,Äpfel\n")
    load = f"LOAD DATA LOCAL INFILE '{tmp_path}/rows.csv' INTO TABLE t FIELDS TERMINATED BY ','"
    script = f"CREATE TABLE t (id int, word text); {load}; SELECT id FROM t WHERE word IN ('🐬', 'apfel')"
    assert _must(mysql.sixfold_sql(script)) == b"id\n1\n2\n"
    assert mysql.ask_reader("SELECT word, char_length(word) FROM t") == [("🐬", 1), ("Äpfel", 5)]


def test_time_zones_have_names(mysql) -> None:
    query = "SELECT CONVERT_TZ('2026-07-01 12:00', 'UTC', 'Europe/Berlin')"
    assert mysql.ask(query) == mysql.ask_reader(query) == [(datetime(2026, 7, 1, 14),)]


def test_a_script_stops_at_its_first_error_and_a_reader_takes_no_change(mysql) -> None:
    done = mysql.sixfold_sql("--reader", stdin=b"SELECT 1;\nCREATE TABLE t (n int);\nSELECT 2;\n")
    assert (done.returncode, done.stdout) == (1, b"1\n1\n")
    assert b"ERROR 1290 (HY000) at line 2" in done.stderr
