"""Privileges that all accounts have do not let a reader's applier pass the statement gate."""

from contextlib import closing

import pytest

from db_instance.engines.mysql.replication.statement_gate import RESTRICT_APPLIER, StatementGate
from db_instance.engines.mysql.replication.statements import Hazard
from db_instance.engines.mysql.sessions import SqlSession
from runtime.sql.mysql import connect_async
from tests.exact.mysql_servers import plain_mysql, run
from tests.harness.versions import by_version

_SKIPPED = "11111111-1111-1111-1111-111111111111:1"


@pytest.mark.parametrize("version", by_version("8.0", "8.4", "9.6"))
async def test_neither_anonymous_grants_nor_mandatory_roles_open_the_gate(version):
    with plain_mysql(version) as writer, plain_mysql(version, "--server-id=8") as reader:

        def session(server=reader):
            return SqlSession(lambda: connect_async(host="127.0.0.1", port=server.port, user="root"))

        with writer.root() as source, closing(session()) as replica:
            run(
                source,
                "RESET MASTER" if version == "8.0" else "RESET BINARY LOGS AND GTIDS",
                "CREATE USER ''@'%'; CREATE ROLE everyone; GRANT ALL ON d.* TO ''@'%', everyone",
                "CREATE DATABASE d; CREATE TABLE d.t (s text); INSERT d.t VALUES ('a'); CREATE USER u",
                f"SET gtid_next = '{_SKIPPED}'; ALTER TABLE d.t ADD id serial; SET gtid_next = AUTOMATIC",
                "CREATE DATABASE e; CREATE TABLE d.u (s text); INSERT d.u VALUES ('a')",
                "ALTER TABLE d.u ADD id serial",
                "CREATE TABLE e.last (s text, FULLTEXT (s))",  # stops an applier that has come too far
            )
            await replica.query(
                f"CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {writer.port},"
                " SOURCE_USER = 'root', SOURCE_SSL = 1, SOURCE_AUTO_POSITION = 1;"
                f" {'; '.join(RESTRICT_APPLIER)}; START REPLICA"
            )
            await (gate := StatementGate(session(), lambda: session(writer))).run()
            assert (gate.hazard, gate.error) == (Hazard.ROW_NUMBERS, "")
            assert await replica.query("TABLE d.t") == [{"s": "a"}]

            await replica.query(f"SET GLOBAL gtid_purged = '+{_SKIPPED}'; START REPLICA SQL_THREAD")
            await replica.query("SET GLOBAL mandatory_roles = 'everyone', activate_all_roles_on_login = ON")
            await (gate := StatementGate(session(), lambda: session(writer))).run()
            if version == "9.6":
                assert "activate_all_roles_on_login" in gate.error
                assert not await replica.query("SHOW TABLES FROM d LIKE 'u'")
            else:
                assert (gate.hazard, gate.error) == (Hazard.ROW_NUMBERS, "")
                assert await replica.query("TABLE d.u") == [{"s": "a"}]
