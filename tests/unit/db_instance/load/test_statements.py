"""No literal may survive in a statement of the database load."""

import pytest

from cluster.engine import EngineName
from db_instance.load.statements import without_literals

POSTGRES, MYSQL = EngineName.POSTGRES, EngineName.MYSQL


@pytest.mark.parametrize(
    ("engine", "statement", "expected"),
    [
        (
            POSTGRES,
            "UPDATE t1 SET a = a + 1.5e-3\n WHERE b = 'x''y';",
            "UPDATE t1 SET a = a + $1 WHERE b = $2",
        ),
        (POSTGRES, "SELECT $2, $1, 0x1F, 1_000, .5, true", "SELECT $1, $2, $3, $4, $5, $6"),
        (
            POSTGRES,
            """SELECT "it's 1", a$1 WHERE c IS NOT TRUE""",
            """SELECT "it's 1", a$1 WHERE c IS NOT TRUE""",
        ),
        (POSTGRES, "SELECT E'a\\n', U&'b', $$it's$$, $t$ $$ $t$, date'c'", "SELECT $1, $2, $3, $4, date$5"),
        (POSTGRES, "SELECT /* it's */ a -- it's\nFROM t", "SELECT a FROM t"),
        (POSTGRES, "SELECT a FROM t WHERE b IN (1, -2, 3) OR c", "SELECT a FROM t WHERE b IN (...) OR c"),
        (POSTGRES, "INSERT INTO t VALUES (1, NULL), (2, 'trunc", "INSERT INTO t VALUES (...)"),
        (MYSQL, "SELECT `it's 1`, \"a\", x'1f', ? # it's\nFROM t", "SELECT `it's 1`, ?, ?, ? FROM t"),
        (MYSQL, "SELECT 1--2, 'a\\\\', b /*+ BKA(t) */ FROM t", "SELECT ?--?, ?, b FROM t"),
    ],
)
def test_literals_become_placeholders(engine: EngineName, statement: str, expected: str) -> None:
    assert without_literals(engine, statement) == expected


@pytest.mark.parametrize(
    ("engine", "statement"),
    [
        *((engine, "SELECT 'a\\' secret', 'b'") for engine in EngineName),
        *((engine, "SELECT 'a\\', 'secret'") for engine in EngineName),
        (POSTGRES, "SELECT /* a /* b */ secret */ 1"),
        (POSTGRES, "SELECT /* a /* b */ ' */ 'secret'"),
        (POSTGRES, "SELECT €$a$, '$a$ secret'"),
        (POSTGRES, "SELECT 1 # 'a\n secret'"),
        (MYSQL, "SELECT /*!80000 'a*/ secret' */"),
        (MYSQL, "SELECT /*!99999 ' */ 'secret'"),
        (MYSQL, "SELECT 1 --'a\n secret'"),
    ],
)
def test_an_ambiguous_statement_reveals_nothing(engine: EngineName, statement: str) -> None:
    assert "secret" not in without_literals(engine, statement)


@pytest.mark.parametrize(
    ("engine", "statement"),
    [
        (POSTGRES, "ALTER ROLE a PASSWORD 'Z''Z\\Z' /* Z */ $a$Z$b$Z$a$ 777 -- Z"),
        (MYSQL, "ALTER USER a IDENTIFIED BY 'Z''Z\\Z' /* Z */ \"Z\"\"Z\" 777 -- Z"),
    ],
)
def test_a_truncated_statement_reveals_nothing(engine: EngineName, statement: str) -> None:
    for length in range(len(statement) + 1):
        assert not {"Z", "7"} & set(without_literals(engine, statement[:length]))
