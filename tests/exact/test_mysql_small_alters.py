"""A reader's applier runs each ALTER that computes nothing, with the writer's result, and stops before the others."""

import asyncio
from contextlib import asynccontextmanager, closing

import pytest

from db_instance.engines.mysql.replication.statement_gate import RESTRICT_APPLIER, StatementGate
from db_instance.engines.mysql.sessions import SqlSession
from runtime.sql.mysql import connect_async
from tests.exact.mysql_servers import plain_mysql
from tests.harness.versions import by_version

pytestmark = pytest.mark.filterwarnings("ignore:Data truncated")

_SESSION = "SET div_precision_increment = 0, innodb_ft_enable_stopword = OFF"
_ELEMENTS = {
    "full-text": "FULLTEXT k (s)",
    "stored": "q decimal(9, 4) AS (n / 3) STORED, KEY k (q)",
    "indexed": "q decimal(9, 4) AS (n / 3), KEY k (q)",
    "functional": "KEY k ((n / 3))",
}
_SEARCHES = {
    "full-text": "MATCH (s) AGAINST ('about' IN BOOLEAN MODE)",
    "functional": "n / 3 BETWEEN 0.3 AND 0.4",
}
_SMALL = (
    "ALTER TABLE t ALTER a SET DEFAULT 5, ALGORITHM = INSTANT",
    "ALTER TABLE t ALTER a DROP DEFAULT, COMMENT 'new', AUTO_INCREMENT = 50, STATS_SAMPLE_PAGES = 9",
    "ALTER TABLE t MODIFY e enum('a', 'b') COMMENT 'more', MODIFY u varchar(50) DEFAULT (uuid())",
    "ALTER TABLE t RENAME COLUMN a TO b",
    "ALTER TABLE t ALTER b SET INVISIBLE",
    "CREATE INDEX i ON t (b)",
    "ALTER TABLE t ALTER INDEX i INVISIBLE",
    "DROP INDEX i ON t",
    "ALTER TABLE t RENAME TO `grö-ße`; ALTER TABLE `grö-ße` COMMENT ''; ALTER TABLE `grö-ße` RENAME TO t",
)


@pytest.fixture(scope="module", params=by_version("8.0", "8.4", "9.6"))
def servers(request):
    with plain_mysql(request.param) as writer, plain_mysql(request.param, "--server-id=8") as reader:
        yield writer, reader


def _session(server):
    return SqlSession(lambda: connect_async(host="127.0.0.1", port=server.port, user="root"))


async def _ask(server, statement):
    with closing(_session(server)) as session:
        await session.query("USE d")
        return await session.query(statement)


def _table(kind):
    columns = "id serial PRIMARY KEY, n int, a int, e enum('a'), u varchar(40), s text"
    return f"CREATE TABLE t ({columns}, {_ELEMENTS[kind]}); INSERT t (n, s) VALUES (1, 'about this')"


@asynccontextmanager
async def _replicating(servers, snapshot):
    """Give both servers the same tables and tablespace ids. Yield a function that runs statements on the writer, and
    returns the hazard at which the reader has stopped, if any."""
    writer, reader = servers
    with closing(_session(writer)) as source, closing(_session(reader)) as replica:
        await replica.query("STOP REPLICA; RESET REPLICA ALL")
        for each in (source, replica):
            await each.query("DROP DATABASE IF EXISTS d; CREATE DATABASE d; USE d; CREATE TABLE x (a int)")
        space = "(SELECT space + 0 FROM information_schema.innodb_tablespaces_brief WHERE name = 'd/x')"
        while ahead := await source.value(space) - await replica.value(space):
            await (replica if ahead > 0 else source).query("TRUNCATE x")
        for each in (source, replica):
            await each.query(snapshot)
            await each.query("RESET MASTER" if writer.version == "8.0" else "RESET BINARY LOGS AND GTIDS")
        await replica.query(
            f"CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {writer.port},"
            " SOURCE_USER = 'root', SOURCE_SSL = 1, SOURCE_AUTO_POSITION = 1;"
            f" {'; '.join(RESTRICT_APPLIER)}; START REPLICA"
        )
        gate = StatementGate(_session(reader), lambda: _session(writer))
        running = asyncio.create_task(gate.run())

        async def replicate(statements):
            await _ask(writer, f"{statements}; INSERT x VALUES (1)")
            position = await source.value("@@gtid_executed")
            while not running.done() and await replica.value("wait_for_executed_gtid_set(%s, 1)", position):
                pass
            assert not gate.error and not (running.done() and running.result())
            return gate.hazard

        try:
            yield replicate
        finally:
            running.cancel()


@pytest.mark.parametrize("kind", _ELEMENTS)
async def test_small_changes_pass_until_the_writers_session_copies_the_table(servers, kind):
    search = f"SELECT id FROM t FORCE INDEX (k) WHERE {_SEARCHES.get(kind, 'q > 0.3')}"
    columns = () if kind == "full-text" else ("ALTER TABLE t ADD note text", "ALTER TABLE t DROP note")
    async with _replicating(servers, _table(kind)) as replicate:
        for each in (*_SMALL, *columns):
            assert await replicate(f"{_SESSION}; {each}") is None, each
            await replicate("INSERT IGNORE t (n, s, u) SELECT 1, 'about that', ''")
            for query in (search, "TABLE t", "SHOW EXTENDED FULL COLUMNS FROM t", "CHECK TABLE t"):
                assert await _ask(servers[1], query) == await _ask(servers[0], query), (each, query)
        assert await replicate(f"{_SESSION}, old_alter_table = ON; ALTER TABLE t COMMENT 'copied'")


async def test_a_table_that_the_reader_has_created_has_another_id_on_the_writer(servers):
    async with _replicating(servers, "DO 0") as replicate:
        await replicate("CREATE TABLE y (a int)")
        await _ask(
            servers[1], "SET sql_log_bin = 0; TRUNCATE y"
        )  # the writer's copy gets the id of the reader's t
        create, insert = _table("stored").split(";")
        assert await replicate(f"{create}; ALTER TABLE t ADD z int; {insert}") is None
        assert await replicate("ALTER TABLE t COMMENT 'small'") is None
        assert await replicate("SET old_alter_table = ON; ALTER TABLE t COMMENT 'copied'")


async def test_a_rebuild_right_after_the_creation_is_noticed(servers):
    async with _replicating(servers, "DO 0") as replicate:
        assert await replicate(
            f"{_table('stored')}; SET old_alter_table = ON; ALTER TABLE t COMMENT 'copied'"
        )
