"""A clone's login in each real engine: the source's password never works, and a privileged role gets none."""

import asyncio
import json
from contextlib import ExitStack

import psycopg
import pytest

from cluster.engine import EngineName
from cluster.routing.ports import CONTROL_PORT
from cluster.security.clone_login import new_login
from db_instance.engines.engine import DesiredParameters, EngineError
from db_instance.engines.mysql.binaries import find_binaries
from db_instance.engines.mysql.sandbox import MysqlSandbox
from db_instance.engines.mysql.server import Mysql
from db_instance.engines.mysql.sessions import root_session
from runtime.clock import RealClock
from sixfold.engines import CLIENTS
from sixfold.testing.drivers import DRIVERS
from tests.harness.engine_host import EngineHost, nothing
from tests.harness.own_network import OTHER_ADDRESS, own_network_or_skip
from tests.harness.real_cluster import Cluster

_OF_POSTGRES = {
    "CREATE ROLE high SUPERUSER; CREATE ROLE middle NOINHERIT IN ROLE high; GRANT middle TO {}": "superuser",
    "ALTER ROLE {} REPLICATION": "replicate",
    "GRANT pg_execute_server_program TO {}": "pg_execute_server_program",
    "GRANT pg_read_server_files TO {}": "pg_read_server_files",
    "GRANT pg_read_all_data TO {}": "pg_read_all_data",
    "CREATE ROLE rds_replication ROLE {}": "rds_replication",
    "GRANT ALTER SYSTEM ON PARAMETER archive_command TO {}": "archive_command",
    "GRANT EXECUTE ON FUNCTION pg_read_binary_file(text) TO {}": "pg_read_binary_file",
    "GRANT SELECT ON pg_shadow TO {}": "pg_shadow",
    "CREATE FOREIGN DATA WRAPPER w; CREATE SERVER s FOREIGN DATA WRAPPER w; ALTER SERVER s OWNER TO {}": "foreign",
    "GRANT USAGE ON FOREIGN SERVER s TO {}": "foreign",
    "CREATE SUBSCRIPTION s CONNECTION '' PUBLICATION p WITH (connect = off); ALTER SUBSCRIPTION s OWNER TO {}": "subscription",
    "ALTER DATABASE template0 OWNER TO {}": "cannot be checked",
    "ALTER ROLE {} NOLOGIN": "may not log in",
    "DROP ROLE {}": "does not exist",
}
_OF_MYSQL = {
    "GRANT REPLICATION SLAVE ON *.* TO {}": "REPL_SLAVE",
    "CREATE ROLE high, middle; GRANT FILE ON *.* TO high; GRANT high TO middle; GRANT middle TO {}": "FILE",
    "CREATE USER {0}@'10.%'; GRANT CREATE USER ON *.* TO {0}@'10.%'": "CREATE_USER",
    "GRANT SELECT ON *.* TO {}": "SELECT",
    "GRANT ROLE_ADMIN ON *.* TO {}": "ROLE_ADMIN",
    "GRANT UPDATE ON mysql.* TO {}": "schema mysql",
    "GRANT SELECT (authentication_string) ON mysql.user TO {}": "schema mysql",
    "GRANT PROXY ON high TO {}": "another account",
    "ALTER USER {} ACCOUNT LOCK": "may not log in",
    "DROP USER {}": "does not exist",
    "SET GLOBAL mandatory_roles = 'middle'": "FILE",
}


class _Clone:
    """An engine that has started with a login for `app`, which is not applied yet."""

    def __init__(self, host, name):
        self._host, self._name = host, name

    def _desired(self, user, password, is_writer=True):
        return DesiredParameters(makes_accounts=is_writer, clone_login=new_login(self._name, user, password))

    async def start(self):
        await (engine := self._host.engine).prepare(self._desired("app", "own"))
        await engine.initialise()
        await engine.start(nothing)
        await engine.ready()

    async def refusal(self, user, password="own", is_writer=True):
        return (await self._host.engine.apply(self._desired(user, password, is_writer))).login_refusal

    async def passwords(self, user="app"):
        """Return those that the engine accepts."""
        return [
            it
            for it in ("", "source", "second", "own", "next")
            if await asyncio.to_thread(self._admits, user, it)
        ]

    def _admits(self, user, password):
        driver, scheme = DRIVERS[self._name], CLIENTS[self._name].URL_SCHEME
        try:
            driver.connect(f"{scheme}://{user}:{password}@127.0.0.1:{self._host.port}/main").close()
        except driver.error:
            return False
        return True

    async def check(self, sql, privileges):
        assert await self.passwords() == []
        with pytest.raises(EngineError, match="has not arrived"):
            await self.refusal("app", is_writer=False)
        assert await self.passwords() == []
        for password in ("own", "next"):
            assert await self.refusal("app", password) == ""
            assert await self.passwords() == [password]
        assert await self.refusal("sixfold")
        for number, (grant, words) in enumerate(privileges.items()):
            await sql(f"CREATE USER user{number}; {grant.format(f'user{number}')}")
            assert words in await self.refusal(f"user{number}"), grant
        assert await self.refusal("user1") and await self.passwords("user1") == []


async def test_postgres(tmp_path):
    async with EngineHost(tmp_path) as host:
        await (clone := _Clone(host, EngineName.POSTGRES)).start()
        await host.sql("CREATE USER app CREATEDB PASSWORD 'source'; ALTER DATABASE main OWNER TO app")
        await host.sql("CREATE EXTENSION aws_s3 CASCADE")
        await clone.check(host.sql, _OF_POSTGRES)
        assert await host.sql("SELECT rolname FROM pg_authid WHERE rolpassword IS NOT NULL") == [("app",)]


@pytest.mark.long
async def test_mysql(tmp_path):
    async with EngineHost(tmp_path) as host:
        host.engine = Mysql(host.place, find_binaries(None), {}, RealClock())
        await (clone := _Clone(host, EngineName.MYSQL)).start()
        root = root_session(MysqlSandbox(find_binaries(None), host.place).folder)
        await root.query(
            "CREATE USER app IDENTIFIED BY 'source', app@'127.0.0.0/8' IDENTIFIED BY 'source';"
            "ALTER USER app@'127.0.0.0/8' IDENTIFIED BY 'second' RETAIN CURRENT PASSWORD;"
            "GRANT ALL ON main.* TO app, app@'127.0.0.0/8'"
        )
        await clone.check(root.query, _OF_MYSQL)
        assert not await root.query(
            "SELECT 1 FROM mysql.user WHERE user LIKE 'user%' AND authentication_string <> ''"
        )
        root.close()


@pytest.mark.long
def test_a_clone_token_over_tls_in_an_encrypted_deployment(tmp_path, monkeypatch):
    with own_network_or_skip(), ExitStack() as stack:
        stack.callback((cluster := Cluster(tmp_path)).down)
        cluster.up("--listen", OTHER_ADDRESS, "--readers=0", f"--master-key-file={tmp_path / 'key'}")
        cluster.must("sql", "CREATE USER app PASSWORD 'source'")
        monkeypatch.setenv(
            "SIXFOLD_TOKEN", cluster.must("tokens", "create", "ci", "--clones-of=main").split("=")[-1]
        )
        control = f"--control={OTHER_ADDRESS}:{cluster.port + CONTROL_PORT}"
        url = json.loads(cluster.must("clone", "pr", "--login=app", "--reuse", "--json", control))["url"]
        psycopg.connect(url).close()
        cluster.must("clusters", "reset", "pr", control)
        with psycopg.connect(url) as session:
            assert session.pgconn.ssl_in_use
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            psycopg.connect(url, password="source")
        assert "clusters show pr" in cluster.run("status", "--cluster=pr", control).stderr
        assert "refused" not in cluster.must("security", "audit")
