"""What counts as the answer of a query."""

import pytest

from cluster.engine import EngineName
from operations.history.engine import ANSWER_ROWS_MAX, Answer
from operations.history.past import failure_text


def test_values_are_text_and_a_missing_table_is_an_answer(database) -> None:
    def ask(query: str) -> Answer:
        return database.engine.answer(database.server, query)

    assert ask("SELECT 1.50, '%s', NULL;") == Answer((("1.50", "%s", None),))
    assert "absent" in ask("SELECT * FROM s.absent").error
    many = ask("SELECT 1 FROM information_schema.columns a, information_schema.tables b")
    assert len(many.rows) == ANSWER_ROWS_MAX + 1


@pytest.mark.parametrize("query", ["SELEC 1", "DELETE FROM s.t", "SELECT 1; SELECT 2", ""])
def test_a_wrong_query_is_no_answer(database, query: str) -> None:
    database.run("CREATE TABLE t (id int)")
    with pytest.raises(database.engine.ERROR):
        database.engine.answer(database.server, query)


def test_a_missing_database_is_an_answer(database) -> None:
    server = database.server._replace(login=database.server.login._replace(database="absent"))
    assert "absent" in database.engine.answer(server, "SELECT 1").error


def test_only_a_lost_connection_gets_the_advice_to_repeat_the_command(database) -> None:
    engine, server = database.engine, database.server
    is_mysql = server.engine is EngineName.MYSQL

    def failure(function, *arguments) -> str:
        with pytest.raises(engine.ERROR) as raised:
            function(*arguments)
        return failure_text(engine, raised.value)

    with engine.connect(server) as connection:
        assert "repeat" not in failure(engine.execute, connection, "SELEC 1")
        kill = "KILL connection_id()" if is_mysql else "SELECT pg_terminate_backend(pg_backend_pid())"
        texts = [failure(engine.execute, connection, each) for each in (kill, "SELECT 1", "SELECT 1")]
    assert all("temporary clone" in each and "repeat the command" in each for each in texts[is_mysql:]), texts
    stranger = server._replace(login=server.login._replace(user="absent"))
    assert "repeat" not in failure(engine.answer, stranger, "SELECT 1")
