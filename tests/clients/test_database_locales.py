"""A new PostgreSQL database sorts as its CREATE DATABASE asks, or the statement fails."""

import psycopg
import pytest

_BY_BYTES, _BY_LANGUAGE = "B Z _c a", "_c a B Z"
_ORDER = "SELECT string_agg(x, ' ' ORDER BY x) FROM unnest(ARRAY['a', 'B', '_c', 'Z']) AS x"


@pytest.fixture
def session(server):
    with psycopg.connect(server.conninfo, autocommit=True) as made:
        if made.execute(_ORDER).fetchone() != (_BY_LANGUAGE,):
            pytest.skip("this version sorts by bytes")
        yield made
        made.execute("DROP DATABASE IF EXISTS sorted WITH (FORCE)")


@pytest.mark.parametrize(
    ("options", "order"),
    [
        ("TEMPLATE template0 ENCODING 'UTF8' LC_COLLATE 'C' LC_CTYPE 'C'", _BY_BYTES),
        ("TEMPLATE = 'template0' LC_COLLATE = 'C.UTF-8'", _BY_BYTES),
        ("TEMPLATE template0 LOCALE 'POSIX'", _BY_BYTES),
        ("TEMPLATE template0 LC_COLLATE DEFAULT", _BY_LANGUAGE),
        ("TEMPLATE template0 LC_COLLATE 'C' ICU_LOCALE 'und'", _BY_LANGUAGE),
        ("", _BY_LANGUAGE),
    ],
)
def test_a_database_has_the_order_that_was_asked_for(server, session, options, order) -> None:
    session.execute(f"CREATE DATABASE sorted {options}", prepare=True)
    with psycopg.connect(server.named("sorted").conninfo) as new:
        assert new.execute(_ORDER).fetchone() == (order,)


def test_a_template_with_another_order_is_refused(session) -> None:
    with pytest.raises(psycopg.errors.InvalidParameterValue, match="use template0"):
        session.execute("CREATE DATABASE sorted LC_COLLATE 'C'")
