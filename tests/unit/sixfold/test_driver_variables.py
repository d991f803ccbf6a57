"""The variables of `sixfold run` in each driver's own syntax, and the database of every command."""

from pathlib import Path

import pytest
from psycopg.conninfo import conninfo_to_dict

from cluster.engine import Login
from sixfold.connections import postgres
from sixfold.temporary.cluster import RunningCluster
from sixfold.temporary.commands import Commands
from sixfold.temporary.environment import environment_for
from tests.harness.command_lines import all_commands

_EXPECTED = {
    "postgresql://sixfold@127.0.1.1:5440/main": {
        "JDBC_DATABASE_URL": "jdbc:postgresql://127.0.1.1:5440/my%20shop%3F?user=sixfold",
        "POSTGRES_DSN": "postgresql://sixfold@127.0.1.1:5440/my%20shop%3F?sslmode=disable",
    },
    "postgresql://app:a%20%26b@[fd00::1]:5440/main?sslmode=require": {
        "JDBC_DATABASE_URL": "jdbc:postgresql://[fd00::1]:5440/my%20shop%3F?user=app&password=a%20%26b&sslmode=require",
        "PGSSLMODE": "require",
    },
    "mysql://app:a%40b@127.0.1.1:5440/main": {
        "JDBC_DATABASE_URL": "jdbc:mysql://127.0.1.1:5440/my%20shop%3F?user=app&password=a%40b&allowPublicKeyRetrieval=true",
        "MYSQL2_DATABASE_URL": "mysql2://app:a%40b@127.0.1.1:5440/my%20shop%3F",
        "MYSQL_DSN": "app:a@b@tcp(127.0.1.1:5440)/my shop%3F?parseTime=true",
    },
    "mysql://app:b@10.0.0.1:5440/main": {
        "JDBC_DATABASE_URL": "jdbc:mysql://10.0.0.1:5440/my%20shop%3F?user=app&password=b&sslMode=REQUIRED",
        "MYSQL_DSN": "app:b@tcp(10.0.0.1:5440)/my shop%3F?parseTime=true&tls=skip-verify",
    },
}


@pytest.mark.parametrize("url", _EXPECTED)
def test_each_driver_gets_the_cluster_in_its_own_syntax(url: str, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("PRIMARY_DATABASE_URL", "postgresql://elsewhere/real")
    found = environment_for(RunningCluster(Commands(tmp_path, -1, database="my shop?"), "dev", url))
    assert {name: found[name] for name in _EXPECTED[url]} == _EXPECTED[url]
    assert found["SIXFOLD_DATABASE"] == "my shop?" and "PRIMARY_DATABASE_URL" not in found


def test_every_option_for_a_database_has_the_variable() -> None:
    options = {
        path: option.envvar
        for path, command in all_commands().items()
        for option in command.params
        if "--database" in option.opts
    }
    commands = "up, sql, run, clone, restore, restore-table, when, diff, undo, extensions add"
    commands += ", clusters show, clusters create, clusters reset"
    assert options == dict.fromkeys(commands.split(", "), "SIXFOLD_DATABASE")


@pytest.mark.parametrize("name", ["host=elsewhere", "postgresql://elsewhere/real", "-c", "a='b\\"])
def test_psql_takes_a_database_only_for_a_name(name: str) -> None:
    assert conninfo_to_dict(postgres._dbname(Login(database=name))) == {"dbname": name}
