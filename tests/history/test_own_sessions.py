"""Sixfold's own sessions override the user's settings, and the sessions for the user's SQL keep them."""

import os

import pytest

from api.console.sql_mysql import run_on_mysql
from api.console.sql_output import SqlOutput
from api.console.sql_postgres import run_on_postgres
from api.data import postgres as data_api
from api.data.session import Account
from api.errors import ApiError
from cluster.engines.table_name import TableName
from cluster.errors import CommandFailed
from operations.postgres.imports.settings import settings_of
from runtime.sql.postgres import AT_SOURCE, connect
from tests.harness.engine_limits import unclassified_of_mysql, unclassified_of_postgres
from tests.harness.hostile_settings import LIBPQ_VARIABLES, POSTGRES, alter


@pytest.fixture
def server(postgres):
    """The server, with the login of the new superuser `limited`."""
    postgres.run("CREATE ROLE limited LOGIN SUPERUSER")
    yield postgres.server._replace(login=postgres.server.login._replace(user="limited"))
    postgres.run("DROP ROLE limited")


def test_every_limit_of_postgres_is_classified(postgres):
    assert unclassified_of_postgres(postgres.session) == []


def test_every_limit_of_mysql_is_classified(mysql):
    assert unclassified_of_mysql(mysql.session) == []


def test_neither_defaults_nor_variables_reach_a_session_or_pg_dump(postgres, server, monkeypatch):
    postgres.run(r"CREATE TABLE t (a bytea DEFAULT '\x00', b timestamptz DEFAULT '2020-01-02')")
    schema = postgres.engine.schema_text(server)
    postgres.run(alter("ROLE limited", POSTGRES))
    for name, value in LIBPQ_VARIABLES.items():
        monkeypatch.setenv(name, value)
    with postgres.engine.connect(server) as session:
        found = {name: session.execute(f"SHOW {name}").fetchone()[0] for name in POSTGRES}
    assert not found.items() & POSTGRES.items()
    assert postgres.engine.schema_text(server) == schema
    assert LIBPQ_VARIABLES.items() <= os.environ.items()


def test_mysql_cannot_hide_the_warning_about_a_lost_value(mysql):
    mysql.run("CREATE TABLE t AS SELECT 'a' AS a")
    reader = mysql.snapshot()
    reader.query("SET max_error_count = 0")
    with pytest.raises(CommandFailed, match="max_error_count"):
        list(reader.fields(TableName("s", "t"), ["repeat(a, 1e9)"]))


def test_the_users_sql_keeps_the_users_settings(postgres, server):
    postgres.run(alter("ROLE limited", {"statement_timeout": "1h", "search_path": "s"}))
    query = "SELECT current_setting('statement_timeout'), current_schema"
    assert postgres.engine.result(server, query, read_only=True).rows == [("1h", "s")]
    assert postgres.engine.answer(server, query).rows == (("0", "s"),)


@pytest.mark.parametrize("is_own", [True, False])
async def test_only_the_consoles_own_queries_override_limits(postgres, server, mysql, is_own):
    postgres.run(alter("ROLE limited", {"transaction_timeout": "1h"}))
    output = SqlOutput()
    await run_on_postgres(server.address, server.login, "", "SHOW transaction_timeout", output, is_own=is_own)
    await run_on_mysql(
        mysql.server.address, mysql.server.login, "", "SELECT @@net_read_timeout", output, is_own=is_own
    )
    assert [each.rows[0][0] for each in output.results] == (["0", "86400"] if is_own else ["1h", "30"])


async def test_the_data_api_checks_passwords_whatever_the_superusers_defaults(postgres, server):
    host, port = server.address.split(":")
    postgres.run("ALTER ROLE limited PASSWORD 'right'", "ALTER ROLE sixfold SET role = pg_monitor")
    try:
        await (await data_api.connect(Account(host, int(port), "postgres", "limited", "right"))).close()
        with pytest.raises(ApiError, match="password authentication failed"):
            await data_api.connect(Account(host, int(port), "postgres", "limited", "wrong"))
    finally:
        postgres.run("ALTER ROLE sixfold RESET role")


def test_an_import_sees_the_settings_that_its_session_overrides(postgres, postgres_url, server):
    postgres.run(alter("ROLE limited", {"transaction_timeout": "1h"}), "ALTER ROLE limited NOSUPERUSER")
    with connect(postgres_url, AT_SOURCE, user="limited") as session:
        assert session.execute("SHOW transaction_timeout").fetchone() == ("0",)
        found = settings_of(session)
    assert found["transaction_timeout"] == ("3600000", "user", True)
    assert found["search_path"] == ('"$user", public', "global", False)
