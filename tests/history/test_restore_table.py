"""PostgreSQL's tables return with their partitions, indexes and sequences. Another database stands for the clone."""

import pytest

from cluster.engines.table_name import TableName
from cluster.errors import CommandFailed

pytestmark = pytest.mark.long

_NAME = 'Or"d*ers'
_TABLE = """
CREATE TABLE s."Or""d*ers" (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, n serial, note text) PARTITION BY RANGE (id);
CREATE TABLE s.early PARTITION OF s."Or""d*ers" FOR VALUES FROM (1) TO (3);
CREATE TABLE s.late PARTITION OF s."Or""d*ers" DEFAULT;
CREATE INDEX by_note ON s."Or""d*ers" (note);
CREATE VIEW s.notes AS SELECT note FROM s."Or""d*ers";
INSERT INTO s."Or""d*ers" (note) VALUES ('a'), (E'\\\\.\\n'), (NULL);
"""


@pytest.fixture
def restore(postgres):
    postgres.run("CREATE DATABASE clone")
    clone = postgres.server._replace(login=postgres.server.login._replace(database="clone"))
    with postgres.engine.connect(clone) as connection:
        connection.execute(f"CREATE SCHEMA s; {_TABLE}")
    with postgres.engine.reader(clone) as reader:
        [table] = reader.tables().values()

    def run(name: str) -> list[str]:
        notices: list[str] = []
        postgres.engine.restore_table(clone, postgres.server, table, TableName("s", name), notices.append)
        return notices

    yield run
    postgres.run("DROP DATABASE clone WITH (FORCE)")


def test_a_copy_stands_beside_its_original(postgres, restore) -> None:
    postgres.run(_TABLE)
    assert restore("copy") == []
    assert postgres.rows("TABLE copy") == postgres.rows('TABLE "Or""d*ers"')
    assert postgres.rows("INSERT INTO copy (note) VALUES ('b') RETURNING id, n") == [(4, 4)]
    assert postgres.rows("SELECT count(*) FROM pg_indexes WHERE tablename = 'copy_late'") == [(2,)]


def test_only_names_that_are_taken_change(postgres, restore) -> None:
    postgres.run("CREATE TABLE by_note ()")
    renamed, missing = restore(_NAME)
    assert "s.by_note is restored as" in renamed
    assert missing.startswith("not restored: the view s.notes.")
    assert postgres.rows("SELECT id FROM late") == [(3,)]


def test_a_failed_restore_leaves_no_table(timeline) -> None:
    timeline.begin(
        "CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p VALUES (1);"
        " CREATE TABLE c (p int, CONSTRAINT buyer FOREIGN KEY (p) REFERENCES p (id)); INSERT INTO c VALUES (1)",
        "DROP TABLE c; DELETE FROM p",
    )
    with timeline.engine.reader(timeline.old) as reader:
        table = reader.tables()[TableName("s", "c")]
    with pytest.raises(CommandFailed, match="buyer"):
        timeline.engine.restore_table(timeline.old, timeline.live, table, table.name, print)
    assert timeline.definitions() == timeline.definitions(timeline.new)
