"""How the command line chooses an engine, and what it says about MySQL."""

from pathlib import Path

import pytest
import typer

from cluster.engine import EngineName, Login
from cluster.errors import CommandFailed
from deploy.container.settings import engine_of
from proto.status_pb2 import ClusterStatus
from runtime.data_directory import DataDirectory
from sixfold.display.output import console
from sixfold.display.status import print_status
from sixfold.engines import parse_engine
from sixfold.local.launch import next_steps
from sixfold.local.settings import Settings, check_engines, prepare
from sixfold.local.starting import start
from sixfold.parsing.region_urls import parse_region

_MYSQL = Settings(engine=EngineName.MYSQL)


@pytest.mark.parametrize(
    ("engine", "names"),
    [
        ("mysql", ["mysql", " MySQL", "aurora-mysql", "Aurora MySQL", "mysql8", "mysql:8.4"]),
        ("postgres", ["postgres", "PostgreSQL", "aurora-postgresql", "pg", "postgres17"]),
    ],
)
def test_names_as_users_write_them(engine: str, names: list[str]) -> None:
    assert {parse_engine(name) for name in names} == {engine}


@pytest.mark.parametrize(
    ("name", "message"),
    [("mariadb", "postgres or mysql"), ("aurora", "postgres or mysql"), ("pg16", "--engine-version 16")],
)
def test_other_names_are_refused(name: str, message: str) -> None:
    with pytest.raises(typer.BadParameter, match=message):
        parse_engine(name)


def test_a_directory_remembers_its_engine_and_refuses_another(tmp_path: Path) -> None:
    folder = DataDirectory(tmp_path)
    made = prepare(folder, _MYSQL)
    assert (made.engine, made.instances[0].engine, made.endpoint) == ("mysql", "mysql", "127.0.0.1:3340")
    assert prepare(folder, Settings()) == made
    with pytest.raises(
        CommandFailed, match=r"contains a MySQL cluster.*sixfold clusters create .*--engine postgres"
    ):
        start(folder, Settings(engine=EngineName.POSTGRES))
    assert folder.load() == made


def test_the_programs_of_mysql_imply_the_engine(tmp_path: Path) -> None:
    made = prepare(DataDirectory(tmp_path), Settings(mysql="/opt/mysql"))
    assert (made.engine, made.mysql) == ("mysql", "/opt/mysql")


def test_a_locale_is_refused_before_anything_is_stored(tmp_path: Path) -> None:
    with pytest.raises(CommandFailed, match="ALTER DATABASE main COLLATE"):
        check_engines(DataDirectory(tmp_path), Settings(engine=EngineName.MYSQL, locale="sv-SE"))
    assert list(tmp_path.iterdir()) == []


def test_dashes_and_underscores_name_the_same_setting(tmp_path: Path) -> None:
    folder = DataDirectory(tmp_path)
    prepare(folder, Settings(engine=EngineName.MYSQL, engine_settings=("max_connections=9", "sql-mode=ANSI")))
    changed = prepare(folder, Settings(engine_settings=("Max-Connections=10", "sql_mode=")))
    assert changed.settings == ("Max-Connections=10",)


def test_the_printed_command_ignores_a_password_for_another_server(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    folder = DataDirectory(tmp_path)
    command, url, *_ = next_steps(prepare(folder, _MYSQL), folder, Login())
    assert "mysql -h 127.0.0.1 -P 3340 -u sixfold main" in command
    assert url == "  mysql://sixfold@127.0.0.1:3340/main"
    assert parse_region("", url).sql == parse_region("", "mysql://127.0.0.1").sql == "127.0.0.1:3340"
    (tmp_path / ".my.cnf").write_text("[client]\npassword=other\n")
    assert "mysql --no-defaults " in next_steps(folder.load(), folder, Login())[0]


def test_the_container_takes_its_engine_from_the_arguments_the_data_or_the_variables(tmp_path: Path) -> None:
    assert engine_of([], {"MYSQL_ROOT_PASSWORD_FILE": "/secret"}, tmp_path) == "mysql"
    assert engine_of(["--engine=pg"], {"MYSQL_PASSWORD": "x"}, tmp_path) == "postgres"
    assert engine_of(["--engine-version", "16"], {"MYSQL_UNIX_PORT": "x"}, tmp_path) == "postgres"
    prepare(DataDirectory(tmp_path), _MYSQL)
    assert engine_of([], {}, tmp_path) == "mysql"


def test_status_uses_the_words_of_mysql() -> None:
    reader = {"id": "db2", "report": {"role": "reader", "lag_ms": 1200}}
    with console.capture() as captured:
        print_status(ClusterStatus(cluster="main", engine="mysql", instances=[reader]))
    text = captured.get()
    assert "MySQL" in text and "1200 ms " in text
    assert "WAL" not in text and "PostgreSQL" not in text
