"""A worker runs a script as the engine's client would, but obeys none of the client's own commands."""

import pytest

from cluster.engine import EngineName
from operations.clusters.scripts import check_needs_no_client, run_as_sql
from operations.errors import Declined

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
