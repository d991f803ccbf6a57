"""A worker runs a script as the engine's client would, but obeys none of the client's own commands."""

import subprocess
from functools import partial

import pytest

from cluster.engine import EngineName
from cluster.errors import CommandFailed, Declined
from operations.clusters.prepared_clones import prepare
from operations.clusters.script_databases import split_database, with_database
from operations.clusters.scripts import check_needs_no_client, run_as_sql
from operations.postgres.connections import connect, in_database, program_words

_COMPOUND = {
    EngineName.POSTGRES: "CREATE RULE r AS ON DELETE TO t DO (SELECT 1; SELECT 2); VACUUM t; DO $$ BEGIN NULL; END $$;",
    EngineName.MYSQL: "\nDELIMITER //\nCREATE PROCEDURE p() BEGIN DO 1; DO 2; END//\nDELIMITER ;\n",
}


def _run(database, script: str) -> bool:
    """Run the script in the schema of the test."""
    is_mysql = database.server.engine is EngineName.MYSQL
    [(schema,)] = database.rows("SELECT database()" if is_mysql else "SELECT current_schema()")
    return run_as_sql(database.server, f"{'USE' if is_mysql else 'SET search_path ='} {schema};\n{script}")


def test_a_script_is_committed_or_stops_at_its_error(database) -> None:
    server = database.server
    script = rf"CREATE TABLE t (a text); {_COMPOUND[server.engine]} SELECT '\\d'; BEGIN; INSERT INTO t VALUES ('é;%s') -- end"
    check_needs_no_client(server.engine, script)
    assert _run(database, script)
    for broken in (
        "SELECT nothing; DELETE FROM t;",
        "BEGIN; DELETE FROM t; /* open",
        "SELECT (1; DELETE FROM t;",
    ):
        assert not _run(database, broken)
    assert database.rows("SELECT a FROM t") == [("é;%s",)]


def test_no_command_of_the_client_takes_effect(database, tmp_path) -> None:
    server, written, included = database.server, tmp_path / "written", tmp_path / "included.sql"
    included.write_text("INSERT INTO t VALUES ('read');\n")
    database.run("CREATE TABLE t (a text)")
    commands = {
        EngineName.POSTGRES: (rf"\i {included}", rf"\o {written}", rf"\copy t FROM {included}"),
        EngineName.MYSQL: (
            f"source {included}",
            f"tee {written}",
            f"system touch {written}",
            f"LOAD DATA LOCAL INFILE '{included}' INTO TABLE t",
        ),
    }
    for script in (rf"\! touch {written}", *commands[server.engine]):
        with pytest.raises(Declined):
            check_needs_no_client(server.engine, script)
        assert not _run(database, script)
    assert not written.exists() and database.rows("SELECT a FROM t") == []


def test_a_worker_changes_only_the_database() -> None:
    for words in (
        "a user",
        "- - host",
        "host=b",
        "\"dbname='a' host='b'\"",
        "'postgres://b'",
        ":name",
        "`id`",
    ):
        with pytest.raises(Declined):
            check_needs_no_client(EngineName.POSTGRES, rf"\connect {words}")


def _in_psql(server, script):
    words = [*program_words("psql", server), "-X", "-v", "ON_ERROR_STOP=1", "-f", "-"]
    return subprocess.run(words, input=script.encode()).returncode == 0


@pytest.mark.parametrize("in_client", [False, True])
def test_the_databases_that_a_script_misses_are_reported(postgres, in_client) -> None:
    server, odd = postgres.server, "a=\"b' \\ */"
    quoted = '"' + odd.replace('"', '""') + '"'
    run = partial(prepare, server, in_client=partial(_in_psql, server) if in_client else None)
    postgres.run("CREATE TABLE t AS SELECT 1 AS a, 2 AS b", f"CREATE DATABASE {quoted}")
    try:
        text = "BEGIN; CREATE TABLE public.t AS SELECT 'kept'\n\\c postgres;\nTABLE s.t"
        script = with_database(server.engine, odd, text)
        check_needs_no_client(server.engine, script)
        assert split_database(server.engine, script) == (odd, text) and run(script) == ["postgres"]
        with connect(in_database(server, odd)) as session:
            assert session.execute("TABLE public.t").fetchall() == [("kept",)]
        assert run(f"UPDATE s.t SET a = 0; ALTER DATABASE {quoted} RENAME TO renamed") == ["renamed"]
        with pytest.raises(CommandFailed, match="nothing was changed"):
            run(with_database(server.engine, odd, "SELECT 1"))
    finally:
        postgres.run(f"DROP DATABASE IF EXISTS {quoted}", "DROP DATABASE IF EXISTS renamed")


def test_a_script_may_create_or_replace_its_database(database) -> None:
    server = database.server

    def run(text):
        prepare(server, with_database(server.engine, "made", text))

    try:
        with pytest.raises(CommandFailed, match="'made' does not exist after the script"):
            run("SELECT 1")
        run("CREATE DATABASE made")
        run("CREATE TABLE old (a int)")
        run("/* first */ DROP DATABASE IF EXISTS made; CREATE DATABASE made")
        run("CREATE TABLE old (a int)")  # this fails unless the database is new
        if server.engine is EngineName.POSTGRES:
            run(
                'CREATE DATABASE fresh; ALTER DATABASE "made" RENAME TO gone; ALTER DATABASE fresh RENAME TO made'
            )
            run("CREATE TABLE old (a int);\n\\c gone\nDROP DATABASE made; CREATE DATABASE made; TABLE old")
    finally:
        database.run("DROP DATABASE IF EXISTS made", "DROP DATABASE IF EXISTS gone")
