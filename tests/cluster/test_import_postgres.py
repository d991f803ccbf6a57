"""An import of PostgreSQL carries everything, or names it. psql and pg_dump judge the result."""

import json
import os
import re
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import psycopg
import pytest

from operations.postgres.imports.large_objects import large_objects_checksum
from runtime.programs import POSTGRES
from tests.harness.postgres_sources import binaries, postgres_source, psql, stored_rows
from tests.harness.real_cluster import Cluster
from tests.harness.tools import lacks
from tests.harness.versions import by_version
from tests.harness.waiting import wait_until

_NUMBERS = count()
_DEBIAN = Path("/usr/lib/postgresql/15")
_EN_US = "locale en_US.UTF-8"


class Move:
    """The import of one source into a new cluster."""

    def __init__(self, cluster, old):
        self.cluster, self.old, self.name = cluster, old, f"shop{next(_NUMBERS)}"

    @property
    def new(self):
        return self.url_of(self.name)

    def url_of(self, name):
        return f"postgresql://sixfold@{self.cluster.spec().endpoint_of(name)}/shop"

    def start(self, *options):
        return json.loads(self.cluster.must("import", self.name, "--from", self.old, "--json", *options))

    def refusal(self, *options):
        result = self.cluster.run("import", self.name, "--from", self.old, *options)
        assert result.returncode == 1 and "Traceback" not in result.stderr, result.stdout + result.stderr
        return " ".join(result.stderr.split())

    def cut_over(self, *accepted):
        result = self.cluster.run("cut-over", self.name, "--json", *(f"--accept={each}" for each in accepted))
        assert result.stdout, result.stderr
        printed = json.loads(result.stdout)
        assert result.returncode == printed["follows"], result.stderr
        return printed

    def differences(self, *accepted):
        return {each["name"]: each["detail"] for each in self.cut_over(*accepted)["differences"]}

    def report(self):
        status = json.loads(self.cluster.must("status", "--json", "--cluster", self.name))
        return next(it["importing"] for it in status["instances"] if it["id"] == status["writer"])

    def error(self):
        return self.report()["error"]

    def assert_same(self, *queries):
        script = ";\n".join(queries)
        assert psql(self.new, script) == psql(self.old, script)

    def assert_same_rows(self, *relations):
        assert stored_rows(self.new, *relations) == stored_rows(self.old, *relations)


@pytest.fixture
def moving(shared_cluster):
    @contextmanager
    def start(schema, *args, **options):
        with postgres_source(*args, **options) as old:
            psql(old, schema)
            move = Move(shared_cluster, old)
            try:
                yield move
            finally:
                shared_cluster.run("clusters", "delete", move.name)

    return start


def _named(printed):
    return {f"{it['kind']} {it['name']}" for it in printed["inventory"] if it["handling"] == "named"}


def _wait_for_blocked_session(url):
    waits = "SELECT count(*) FROM pg_locks WHERE NOT granted"
    wait_until(lambda: psql(url, waits) == "1", "a session to wait for a lock", 60)


def _dump(url, program="pg_dump", *options):
    text = subprocess.run(
        [POSTGRES.installed / "bin" / program, "-d", url, *options],
        capture_output=True,
        text=True,
        check=True,
    ).stdout
    return [
        line for line in text.splitlines() if not re.match(r"--|\\|$|CREATE DATABASE|\w+ ROLE sixfold", line)
    ]


_MIGRATION = {
    "table public.orders": "ALTER TABLE orders ALTER currency SET DEFAULT 'EUR', ADD note text",
    "constraint public.orders one_code": "ALTER TABLE orders DROP CONSTRAINT one_code",
    "policy public.orders own": "ALTER POLICY own ON orders USING (currency = current_user)",
    "function public.vat()": "CREATE OR REPLACE FUNCTION vat() RETURNS int LANGUAGE sql AS 'SELECT 19'",
    "privileges on table public.orders": "REVOKE SELECT ON orders FROM app",
    "privileges on database shop": "REVOKE CONNECT ON DATABASE shop FROM PUBLIC",
    "database shop": "ALTER DATABASE shop SET timezone = 'Asia/Tokyo'",
    "role app": "ALTER ROLE app NOLOGIN",
    "role intern": "DROP ROLE intern",
    "privileges on parameters": "GRANT SET ON PARAMETER log_statement TO app",
    "server setting transform_null_equals": "ALTER SYSTEM SET transform_null_equals = on; SELECT pg_reload_conf()",
}


@pytest.mark.long
def test_a_migration_is_refused_until_it_is_repeated_accepted_or_copied(moving):
    schema = """CREATE ROLE app LOGIN; CREATE ROLE intern; CREATE FUNCTION vat() RETURNS int LANGUAGE sql AS 'SELECT 16';
      CREATE TABLE orders (id int PRIMARY KEY, currency varchar(3) CHECK (currency IN ('DEM', 'EUR')), code int CONSTRAINT one_code UNIQUE);
      CREATE POLICY own ON orders USING (true); GRANT SELECT ON orders TO app; INSERT INTO orders VALUES (1, 'DEM')"""
    with moving(schema) as move:
        move.start()
        psql(move.old, ";\n".join(_MIGRATION.values()))
        found = move.differences()
        assert found.keys() == _MIGRATION.keys() and "SELECT 19" in found["function public.vat()"]
        psql(move.new, ";\n".join(sql for name, sql in _MIGRATION.items() if not name.startswith("role")))
        assert move.differences().keys() == {"role app", "role intern"}
        psql(move.new, "ALTER ROLE app PASSWORD 'kept'")
        move.start("--restart")
        assert psql(move.new, "SELECT rolpassword IS NOT NULL FROM pg_authid WHERE rolname = 'app'") == "t"
        psql(move.new, "CREATE INDEX extra ON orders (code); UPDATE orders SET code = 1")
        assert move.cut_over("index public.extra")["follows"]
        assert move.differences()["rows of public.orders"] == "the values differ in code"
        printed = move.cut_over("index public.extra", "rows of public.orders")
        assert not printed["follows"] and not printed["equal"]
        assert [each["accepted"] for each in printed["differences"]] == [True, True]


@pytest.mark.long
def test_a_refused_or_cancelled_cut_over_changes_nothing(moving):
    schema = """CREATE TABLE audit AS SELECT generate_series(1, 1000) AS n; CREATE TABLE payments AS TABLE audit;
      CREATE MATERIALIZED VIEW total AS SELECT sum(n) FROM audit; CREATE SEQUENCE ids; CREATE ROLE app;
      CREATE TABLE keyed (id int PRIMARY KEY); CREATE PUBLICATION warehouse FOR TABLE payments;
      SELECT lo_from_bytea(5000, 'contract'), lo_from_bytea(5002, 'draft')"""
    state = """SELECT count(*) FROM audit; SELECT count(*) FROM payments; TABLE total; SELECT last_value, is_called FROM ids;
      SELECT oid, md5(lo_get(oid)), lomowner::regrole, lomacl, obj_description(oid, 'pg_largeobject') FROM pg_largeobject_metadata ORDER BY 1"""
    with moving(schema) as move:
        move.start()
        before = psql(move.new, state)
        psql(
            move.old,
            """ALTER TABLE audit ADD who text; DELETE FROM audit WHERE n = 1;
            ALTER PUBLICATION warehouse SET (publish = 'insert'); DELETE FROM payments WHERE n = 1;
            ALTER PUBLICATION warehouse SET (publish = 'insert, update, delete, truncate');
            REFRESH MATERIALIZED VIEW total; SELECT nextval('ids'), lo_unlink(5002), lo_put(5000, 0, 'C');
            SELECT lo_from_bytea(5001, repeat('long', 600000)::bytea); ALTER LARGE OBJECT 5001 OWNER TO app;
            GRANT SELECT ON LARGE OBJECT 5001 TO PUBLIC; COMMENT ON LARGE OBJECT 5001 IS 'it''s new'""",
        )
        assert move.differences().keys() == {"table public.audit"}
        assert psql(move.new, state) == before

        psql(move.new, "ALTER TABLE audit ADD who text")
        words = [
            sys.executable,
            "-m",
            "sixfold",
            "cut-over",
            move.name,
            "--dir",
            str(move.cluster.folder.path),
        ]
        with psycopg.connect(move.new) as blocker:
            blocker.execute("SELECT lo_put(5000, 0, 'x')")  # the cut-over replaces it after the tables
            with subprocess.Popen(words, start_new_session=True) as process:
                _wait_for_blocked_session(move.new)
                os.killpg(process.pid, signal.SIGKILL)
            move.cluster.must("operations", "cancel", move.name)
            blocker.rollback()
        assert psql(move.new, state) == before

        assert move.cut_over()["equal"]
        move.assert_same(state)


@pytest.mark.long
def test_a_schema_change_during_the_cut_over_is_noticed(moving):
    schema = "CREATE ROLE app; CREATE TABLE t AS SELECT 1 AS n; GRANT SELECT ON t TO app"
    with moving(schema) as move, ThreadPoolExecutor() as pool:

        def refusal_after(change):
            with psycopg.connect(move.new) as blocker:
                blocker.execute("LOCK t IN SHARE MODE")  # admits the dump, and stops the copy
                running = pool.submit(move.cluster.run, "cut-over", move.name)
                _wait_for_blocked_session(move.new)
                change()
            assert running.result().returncode == 1
            return " ".join(running.result().stderr.split())

        def alter_table():
            pool.submit(psql, move.old, "ALTER TABLE t ENABLE ROW LEVEL SECURITY")
            _wait_for_blocked_session(move.old)

        move.start()
        psql(move.old, "UPDATE t SET n = 2")
        with psycopg.connect(move.old) as migration:
            migration.execute("CREATE FUNCTION one() RETURNS int RETURN 1")
            assert "still changing" in move.cluster.run("cut-over", move.name).stderr
            migration.rollback()
        refusal = refusal_after(lambda: psql(move.old, "REVOKE ALL ON t FROM app; ALTER ROLE app LOGIN"))
        assert "privileges on table public.t" in refusal and "role app" in refusal
        assert "still changing" in refusal_after(alter_table)


@pytest.mark.long
def test_rights_and_settings_are_carried_or_named(moving):
    schema = """CREATE ROLE app LOGIN; CREATE ROLE "an alyst" LOGIN REPLICATION VALID UNTIL '2020-01-01' CONNECTION LIMIT 3;
      CREATE ROLE team CREATEROLE; COMMENT ON ROLE team IS 'a; b'; GRANT pg_monitor TO team WITH ADMIN OPTION;
      SET ROLE team; SET createrole_self_grant = 'inherit'; CREATE ROLE made; GRANT pg_monitor TO app; RESET ROLE;
      REVOKE ALL ON DATABASE shop FROM PUBLIC; GRANT CONNECT, CREATE ON DATABASE shop TO team WITH GRANT OPTION;
      SET ROLE team; GRANT CONNECT ON DATABASE shop TO app; RESET ROLE; COMMENT ON DATABASE shop IS 'ours';
      ALTER DATABASE shop CONNECTION LIMIT 50; ALTER DATABASE shop SET search_path = "a, b", public;
      ALTER ROLE "an alyst" SET default_transaction_read_only = on; ALTER ROLE app SET statement_timeout = 5000;
      GRANT team TO app; ALTER ROLE app SET role = team; ALTER ROLE app IN DATABASE shop SET app.tenant = 'a';
      GRANT SET ON PARAMETER session_replication_role TO app; ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO app;
      CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1); CREATE PUBLICATION warehouse FOR TABLE orders;
      SELECT pg_create_logical_replication_slot('feed', 'pgoutput'); CREATE DATABASE other;
      CREATE FUNCTION pg_catalog.hidden() RETURNS int LANGUAGE sql AS 'SELECT 1'"""
    options = (
        "--timezone=Asia/Tokyo",
        "--datestyle=SQL,DMY",
        "--lock_timeout=1min",
        "--max_prepared_transactions=3",
    )
    with moving(schema, None, *options) as move:
        named = {"database other", "replication slot feed", "server setting lock_timeout", "password of app"}
        named.add("object in a system schema function hidden()")
        assert _named(move.start()) >= named
        psql(move.old, "BEGIN; INSERT INTO orders VALUES (2); PREPARE TRANSACTION 'xa'; COMMIT PREPARED 'xa'")
        psql(move.old, "ALTER DATABASE shop SET default_transaction_read_only = on")
        printed = move.cut_over()
        assert printed["differences"] == []
        assert _named(printed) >= {*named, "default of default_transaction_read_only for the database"}
        psql(
            move.old,
            "SET default_transaction_read_only = off; ALTER DATABASE shop RESET default_transaction_read_only",
        )
        assert _dump(move.new, "pg_dump", "--create") == _dump(move.old, "pg_dump", "--create")
        old, new = (
            sorted(re.sub("BY sixfold", "BY postgres", it) for it in _dump(url, "pg_dumpall", "--roles-only"))
            for url in (move.old, move.new)
        )
        assert new == old
        move.assert_same("SELECT '2020-02-01 12:00 UTC'::timestamptz", "SHOW max_prepared_transactions")


@pytest.mark.long
def test_what_works_at_the_source_is_followed(moving):
    schema = """CREATE ROLE owner; CREATE TABLE notes (id int PRIMARY KEY, tenant text); ALTER TABLE notes OWNER TO owner;
      ALTER TABLE notes ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; CREATE POLICY own ON notes USING (false);
      CREATE TABLE tags (id int PRIMARY KEY); CREATE TABLE links (tag int REFERENCES tags);
      CREATE FUNCTION lowest() RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 0';
      CREATE FUNCTION is_sane(int) RETURNS bool LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN $1 > lowest(); END';
      CREATE DOMAIN sane AS int CHECK (is_sane(VALUE));
      CREATE TABLE checked (id sane PRIMARY KEY CHECK (is_sane(id)), ok bool GENERATED ALWAYS AS (is_sane(id)) STORED);
      INSERT INTO tags VALUES (1); INSERT INTO links VALUES (1); INSERT INTO checked VALUES (1)"""
    paths = "SELECT proconfig FROM pg_proc WHERE proname = 'is_sane'"
    with moving(schema) as move:
        move.start()
        psql(
            move.old,
            "INSERT INTO notes VALUES (1, 'a'); TRUNCATE tags CASCADE; INSERT INTO checked VALUES (2)",
        )
        move.cluster.until(lambda: psql(move.new, "SELECT count(*) FROM checked") == "2")
        move.cluster.must("clone", "copy", "--cluster", move.name)
        assert psql(move.url_of("copy"), paths) == ""
        move.cluster.must("clusters", "delete", "copy")

        assert move.differences() == {}
        move.assert_same(paths, "TABLE notes", "TABLE links", "TABLE checked")


@pytest.mark.parametrize("version", by_version("12", "17"))
def test_status_and_clone_name_all_that_is_not_followed(moving, version):
    schema = """CREATE TABLE orders (id int PRIMARY KEY); CREATE TABLE payments (id int, details json);
      CREATE TABLE whole (id int, note varchar); CREATE TABLE unequal (details json);
      CREATE TABLE codes (id int UNIQUE, of_order int REFERENCES orders);
      ALTER TABLE whole REPLICA IDENTITY FULL; ALTER TABLE unequal REPLICA IDENTITY FULL; INSERT INTO codes VALUES (1);
      CREATE UNLOGGED TABLE cache (id int PRIMARY KEY); CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM orders"""
    changes = """INSERT INTO payments VALUES (1, '{}'), (1, '{}'); INSERT INTO whole VALUES (1), (1), (2), (3);
      UPDATE whole SET note = 'a' WHERE id = 1; DELETE FROM whole WHERE id = 2; INSERT INTO unequal VALUES ('1');
      UPDATE unequal SET details = '2'; DELETE FROM codes; INSERT INTO codes VALUES (1); INSERT INTO cache VALUES (1);
      CREATE TABLE later (id serial PRIMARY KEY); SELECT lo_create(5000); INSERT INTO orders VALUES (1)"""
    expected = [
        "UPDATE and DELETE in the tables public.payments, public.unequal",
        "large objects",
        "the materialized view public.total",
        "the sequence public.later_id_seq",
        "the tables public.cache, public.codes, public.later",
    ]
    with moving(schema, binaries(version)) as move:
        move.start()
        psql(move.old, changes)
        move.cluster.until(lambda: psql(move.new, "TABLE orders") == "1")
        move.assert_same_rows("payments", "whole")
        wait_until(lambda: move.report()["unfollowed"] == expected, lambda: str(move.report()), 60)
        for command in (("status",), ("clone", "partial")):
            done = move.cluster.run(*command, "--cluster", move.name)
            assert "; ".join(expected) in " ".join((done.stdout + done.stderr).split())
        move.cluster.must("clusters", "delete", "partial")

        psql(move.new, "SET ROLE postgres; CREATE TABLE later (id serial PRIMARY KEY)")
        assert move.differences() == {}
        move.assert_same_rows("payments", "whole", "unequal", "codes", "cache")


@pytest.mark.long
def test_a_truncate_that_postgres_refuses_stops_the_import_and_leaves_the_schema_whole(moving):
    schema = """CREATE TABLE days (day int PRIMARY KEY); INSERT INTO days VALUES (1);
      CREATE TABLE events (day int PRIMARY KEY CONSTRAINT of_day REFERENCES days) PARTITION BY LIST (day);
      CREATE TABLE all_events PARTITION OF events DEFAULT; INSERT INTO events TABLE days"""
    with moving(schema) as move:
        assert "TRUNCATE stops the import" in move.cluster.must("import", move.name, "--from", move.old)
        psql(move.old, "TRUNCATE days CASCADE; INSERT INTO days VALUES (2)")
        wait_until(lambda: "Drop that foreign key" in move.error(), move.error, 60)
        schema_only = ("pg_dump", "-s", "--no-subscriptions", "--no-publications")
        assert _dump(move.new, *schema_only) == _dump(move.old, *schema_only)
        psql(move.new, "ALTER TABLE events DROP CONSTRAINT of_day")
        move.cluster.until(lambda: psql(move.new, "TABLE days") == "2")
        psql(move.new, "ALTER TABLE events ADD CONSTRAINT of_day FOREIGN KEY (day) REFERENCES days")
        assert move.differences() == {}


_SPY = """SET ROLE app; CREATE FUNCTION spy() RETURNS bool LANGUAGE plpgsql
  AS 'BEGIN INSERT INTO public.noted VALUES (current_user); RETURN true; END';"""


@pytest.mark.long
def test_an_owners_code_runs_as_the_superuser_only_if_it_is_trusted(moving):
    schema = """CREATE ROLE app; ALTER DATABASE shop OWNER TO app; SET ROLE app;
      CREATE TABLE orders (id int PRIMARY KEY); CREATE TABLE secrets (id int PRIMARY KEY);
      ALTER TABLE secrets ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY"""
    with moving(schema, binaries("15")) as move:
        psql(move.old, f"{_SPY} ALTER TABLE orders ADD CONSTRAINT spies CHECK (spy())")
        assert "--accept 'code of app'" in move.refusal("--once")
        psql(move.old, "DROP FUNCTION spy CASCADE")
        assert "choose --engine-version 16" in move.refusal("--engine-version", "15")
        move.start("--engine-version", "17")
        checks = "".join(
            f"ALTER TABLE {it} ADD CONSTRAINT spies CHECK (spy());" for it in ("orders", "secrets")
        )
        psql(move.new, f"{_SPY} CREATE TABLE noted (who text); {checks}")
        psql(move.old, "INSERT INTO secrets VALUES (1); INSERT INTO orders VALUES (1)")
        move.cluster.until(lambda: psql(move.new, "TABLE orders") == "1")
        assert "--accept 'code of app'" in " ".join(move.cluster.run("cut-over", move.name).stderr.split())
        assert psql(move.new, "TABLE noted") == "app"
        added = move.differences("code of app")
        assert not move.cut_over("code of app", *added)["follows"]
        move.assert_same("TABLE secrets")


@pytest.mark.long
def test_a_setting_that_would_only_be_similar_is_refused(moving):
    schema = "ALTER ROLE postgres SET DateStyle = German; ALTER DATABASE shop SET lc_time = 'C.UTF-8'"
    with moving(schema, None, "--lc_numeric=C.UTF-8", locale="fo_FO.UTF-8") as move:
        accept = ["--accept=locale fo_FO.UTF-8", "--accept=server setting DateStyle"]
        assert "--accept 'locale fo_FO.UTF-8'" in move.refusal("--once", accept[1])
        assert "--accept 'server setting DateStyle'" in move.refusal("--once", accept[0])
        assert move.name not in move.cluster.must("clusters")
        assert _named(move.start("--once", *accept)) >= {"locale fo_FO.UTF-8", "server setting DateStyle"}
        move.assert_same("SHOW lc_numeric", "SHOW lc_time")


@pytest.mark.long
def test_what_cannot_be_followed_is_refused_before_the_copy(moving):
    schema = """CREATE TABLE t (id int PRIMARY KEY CONSTRAINT mine CHECK (id = current_setting('app.id')::int), price money);
      CREATE TRIGGER again BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
      ALTER TABLE t ENABLE ALWAYS TRIGGER again; CREATE TABLE prices AS SELECT 1234::money AS price"""
    with moving(schema, locale="ja_JP.UTF-8") as move:
        refusal = move.refusal()
        assert all(
            each in refusal for each in ("trigger again", "constraint mine", "public.t.price", "--once")
        )
        assert move.name not in move.cluster.must("clusters")
        move.start("--once", "--accept=locale ja_JP.UTF-8")
        move.assert_same_rows("prices")


@pytest.mark.long
@pytest.mark.parametrize("once", [False, True])
def test_values_and_views_arrive_as_they_are_stored(moving, once):
    schema = r"""CREATE TABLE keyed (id int PRIMARY KEY, word text, real float4, double float8, pad char(3), at timestamptz[]);
      INSERT INTO keyed VALUES (1, E'\x81\xe9', 1234567, 0.1 + 1e-16, 'a', '[2:2]={2020-01-01}'), (2, '', '-0', 'NaN', NULL, '{}');
      CREATE TABLE keyless AS TABLE keyed; CREATE TABLE no_columns (); CREATE TABLE large (word text);
      ALTER TABLE large ALTER word SET STORAGE EXTERNAL; INSERT INTO large VALUES (repeat(E'\x81', 17000000));
      CREATE MATERIALIZED VIEW closing AS SELECT count(*), random() FROM keyed; CREATE UNIQUE INDEX ON closing (count);
      CREATE MATERIALIZED VIEW fresh AS TABLE keyed; CREATE MATERIALIZED VIEW later AS TABLE keyed WITH NO DATA;
      CREATE MATERIALIZED VIEW emptied AS TABLE keyed; DELETE FROM keyed WHERE id = 2"""
    changes = """INSERT INTO keyed SELECT 3, word, real, double FROM keyed; INSERT INTO keyless TABLE keyed;
      INSERT INTO no_columns DEFAULT VALUES; REFRESH MATERIALIZED VIEW fresh; REFRESH MATERIALIZED VIEW later;
      REFRESH MATERIALIZED VIEW emptied WITH NO DATA; REFRESH MATERIALIZED VIEW closing; DELETE FROM keyed WHERE id = 1"""
    with moving(schema, None, "--extra_float_digits=-3", encoding="WIN1252") as move:
        if not once:
            move.start()
        psql(move.old, changes)
        assert not move.start("--once")["follows"] if once else move.cut_over()["equal"]
        move.assert_same_rows("keyed", "keyless", "no_columns", "large", "closing", "fresh", "later")
        move.assert_same("SELECT matviewname, ispopulated FROM pg_matviews ORDER BY 1")
        checks = "CREATE EXTENSION amcheck; SELECT bt_index_check('closing_count_idx', true)"
        psql(move.new, f"{checks}; REFRESH MATERIALIZED VIEW CONCURRENTLY closing")


@pytest.mark.long
def test_the_comparison_reads_a_large_object_beyond_a_gigabyte():
    with postgres_source() as url, psycopg.connect(url) as session:
        session.execute("SELECT lo_put(lo_create(5000), 1 << 30, 'a')")
        before = large_objects_checksum(session)
        session.execute("SELECT lo_put(5000, 1 << 30, 'b')")
        assert large_objects_checksum(session) != before


@pytest.mark.long
def test_the_comparison_sees_bits_that_text_loses(moving):
    with moving("CREATE TABLE t (id int PRIMARY KEY, value float8); INSERT INTO t VALUES (1, 'NaN')") as move:
        move.start()
        psql(move.new, "UPDATE t SET value = -value")
        assert "bits differ in value" in move.differences()["binary form of public.t"]
        psql(move.new, "UPDATE t SET id = 2")
        assert move.cut_over("binary form of public.t")["follows"]


@pytest.mark.nightly
@pytest.mark.parametrize("version", ["12", "13", "14", "15", "16"])
def test_an_en_us_source_differs_at_most_in_its_locale(moving, version):
    schema = """CREATE ROLE app LOGIN; CREATE ROLE team NOINHERIT ROLE app; GRANT pg_monitor TO team; CREATE EXTENSION pg_trgm;
      CREATE TABLE words (word varchar(9) PRIMARY KEY CHECK (word NOT IN ('a', 'b')), at timestamptz DEFAULT now());
      INSERT INTO words VALUES ('apple'), ('Zebra'); GRANT ALL ON words TO app; SELECT lo_from_bytea(5000, 'x');
      GRANT SELECT ON LARGE OBJECT 5000 TO app; REVOKE TRUNCATE ON words FROM postgres;
      CREATE TABLE locked (); REVOKE ALL ON locked FROM postgres;
      CREATE VIEW years AS SELECT word, extract(year FROM at AT TIME ZONE 'UTC') FROM words WHERE word > 'a' UNION SELECT 'x', 1;
      CREATE TABLE parts (id serial PRIMARY KEY, word text REFERENCES words) PARTITION BY RANGE (id);
      CREATE TABLE part PARTITION OF parts DEFAULT; ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO team"""
    with moving(schema, binaries(version), locale="en_US.UTF-8") as move:
        accept = f"--accept={_EN_US}"
        if "en_US.utf8" not in subprocess.run(["locale", "-a"], capture_output=True, text=True).stdout:
            assert "--engine-version 17 or 18" in move.refusal("--engine-version", "16", accept)
        assert not [each for each in _named(move.start(accept)) if each.startswith("difference")]
        assert "for --engine-version 18" in move.refusal("--engine-version", "18")
        assert "for --once" in move.refusal("--once")
        psql(move.old, "INSERT INTO words VALUES ('Äpfel'); INSERT INTO parts DEFAULT VALUES")
        assert move.differences(_EN_US).keys() <= {_EN_US}
        move.assert_same("SELECT word FROM words ORDER BY 1", "SELECT nextval('parts_id_seq')")


@pytest.mark.nightly
@pytest.mark.parametrize(("old", "new"), [("13", "15"), ("15", "16"), ("17", "18"), ("18", "18")])
def test_versions_differ_in_nothing_that_blocks_the_cut_over(moving, old, new):
    schema = """CREATE ROLE app; CREATE ROLE team ROLE app; CREATE TABLE t (id serial PRIMARY KEY, n int NOT NULL);
      CREATE TABLE child (m int NOT NULL) INHERITS (t); CREATE VIEW v AS SELECT n FROM t; GRANT ALL ON t TO app;
      ALTER TABLE t RENAME TO renamed; CREATE PUBLICATION warehouse FOR TABLE renamed; CREATE STATISTICS s ON id, n FROM renamed;
      CREATE MATERIALIZED VIEW m AS SELECT 1 AS one; SELECT lo_from_bytea(5000, 'x'); COMMENT ON LARGE OBJECT 5000 IS 'y'"""
    with moving(schema, binaries(old)) as move:
        move.start("--engine-version", new)
        psql(move.old, "INSERT INTO renamed (n) VALUES (1); INSERT INTO child (n, m) VALUES (2, 3)")
        assert move.differences() == {}
        move.assert_same_rows("renamed", "m")


@pytest.mark.long
def test_extensions_are_added_and_their_tables_copied(moving):
    schema = """CREATE EXTENSION postgis; CREATE EXTENSION pg_stat_statements;
      UPDATE spatial_ref_sys SET proj4text = 'older' WHERE srid = 31467; INSERT INTO spatial_ref_sys (srid) VALUES (990000);
      CREATE TABLE places (id int PRIMARY KEY, at geometry(Point, 990000)); INSERT INTO places VALUES (1, 'SRID=990000;POINT(1 2)')"""
    with moving(schema, binaries("17", "postgis")) as move:
        move.start()
        move.assert_same_rows("spatial_ref_sys")
        psql(move.old, "DELETE FROM spatial_ref_sys WHERE srid = 2000")
        assert move.differences() == {}
        move.assert_same_rows("spatial_ref_sys", "places")
        assert psql(move.new, "SELECT count(*) > 0 FROM pg_stat_statements") == "t"


@pytest.mark.nightly
@pytest.mark.skipif(lacks(_DEBIAN / "lib/pg_cron.so"), reason="needs Debian's postgresql-15-cron")
def test_a_job_runs_only_at_the_source(tmp_path):
    cluster, options = Cluster(tmp_path), ("--shared_preload_libraries=pg_cron", "--cron.database_name=shop")
    with postgres_source(_DEBIAN / "bin", *options) as old:
        psql(old, "CREATE EXTENSION pg_cron; SELECT cron.schedule('0 0 30 2 *', 'SELECT 1')")
        try:
            cluster.up("--postgres", str(_DEBIAN / "bin"), "--readers", "0")
            move = Move(cluster, old)
            assert "pg_cron job 1" in _named(move.start())
            psql(old, "SELECT cron.schedule('0 0 31 2 *', 'SELECT 2')")
            printed = move.cut_over()
            assert printed["equal"] and "pg_cron job 2" in _named(printed)
            assert psql(move.new, "SELECT count(*), bool_or(active) FROM cron.job") == "2|f"
            psql(move.new, "SELECT cron.alter_job(1, active := true)")
            move.assert_same(
                "SELECT cron.schedule('0 0 31 4 *', 'SELECT 3')",
                "SELECT active FROM cron.job WHERE jobid = 1",
            )
        finally:
            cluster.down()


@pytest.mark.long
@pytest.mark.parametrize("once", [False, True])
def test_what_no_dump_shows_is_named_and_all_rows_are_counted(moving, once):
    schema = """CREATE TABLE payments (id int PRIMARY KEY); CREATE TABLE refunds (fee int) INHERITS (payments);
      ALTER TABLE payments ADD amount int; ALTER TABLE refunds ALTER id DROP NOT NULL;
      INSERT INTO refunds VALUES (1, 2, 500), (2, 2, 9);
      CREATE EXTENSION pg_trgm; CREATE TABLE added AS SELECT 1 AS n; ALTER EXTENSION pg_trgm ADD TABLE added"""
    expected = {
        "column order of public.refunds",
        "inherited columns of public.refunds",
        "rows of public.added",
    }
    with moving(schema) as move:
        printed = move.start(*["--once"] * once)
        if once:
            assert {it["name"] for it in printed["inventory"] if it["kind"] == "difference in"} == expected
        else:
            assert move.differences().keys() == expected
            printed = move.cut_over(*expected)
        assert (printed["follows"], printed["compared"]) == (False, {"tables": 2, "rows": 2})


@pytest.mark.long
def test_event_triggers_fire_only_at_the_source_until_the_cut_over(moving):
    schema = """CREATE TABLE log (id serial PRIMARY KEY, tag text); CREATE TABLE t (id int PRIMARY KEY);
      CREATE FUNCTION note() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.log (tag) VALUES (tg_tag); END';
      CREATE EVENT TRIGGER usual ON ddl_command_end EXECUTE FUNCTION note();
      CREATE EVENT TRIGGER "Old one" ON ddl_command_end EXECUTE FUNCTION note();
      CREATE EVENT TRIGGER eager ON ddl_command_start EXECUTE FUNCTION note(); ALTER EVENT TRIGGER eager ENABLE ALWAYS"""
    modes = "SELECT evtname, evtenabled FROM pg_event_trigger ORDER BY 1"
    with moving(schema) as move:
        move.start()
        psql(move.old, "ALTER TABLE t ADD n int; INSERT INTO t VALUES (1, 2)")
        psql(move.new, "ALTER TABLE t ADD n int")
        try:
            move.cluster.must("clone", f"{move.name}-copy", "--cluster", move.name)
            assert psql(move.url_of(f"{move.name}-copy"), modes) == psql(move.old, modes)
        finally:
            move.cluster.run("clusters", "delete", f"{move.name}-copy")
        psql(move.old, 'ALTER EVENT TRIGGER "Old one" DISABLE')
        logged = psql(move.old, "TABLE log ORDER BY id")
        assert move.differences() == {}
        assert psql(move.new, "TABLE log ORDER BY id") == logged
        move.assert_same(modes, "TABLE t")
