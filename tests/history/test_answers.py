"""What counts as the answer of a query."""

import pytest

from operations.history.engine import ANSWER_ROWS_MAX, Answer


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
