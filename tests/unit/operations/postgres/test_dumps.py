"""What `sixfold sql` changes in a script, and what it must leave as it is."""

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from operations.postgres.dumps import DumpAdapter
from operations.postgres.script_parts import Script

_DUMP = b"-- PostgreSQL database cluster dump\n"
_ELSEWHERE = b"\nCREATE TABLESPACE t LOCATION '/x';\n"


def _adapted(script: bytes, chunk_bytes: int = 1000) -> bytes:
    chunks = (script[at : at + chunk_bytes] for at in range(0, len(script), chunk_bytes))
    return b"".join(map(DumpAdapter(b"sixfold", b"main", print).adapted, Script(chunks).parts()))


@pytest.mark.parametrize(
    "context",
    [
        b"COPY t (a) FROM stdin;\nit's \xff\\\\.\n%s\\.\n",
        b"copy t\r\nfrom STDIN; -- it's\r\n%s\\.\r\n",
        b"COPY t FROM stdin; COPY u FROM stdin;\n\\.\n%s\\.\n",
        b"\\copy t from stdin\n%s\\.\n",
        b"SELECT 1 \\; SELECT '%s';",
        b"\\echo a \\\\ SELECT '%s';",
        b"COPY (SELECT '%s' FROM stdin) TO stdout;",
        b"SELECT 'it''s %s\\';",
        b"SELECT E'''\\' %s';",
        b"SET standard_conforming_strings = off; SELECT '\\' %s';",
        b"SET client_encoding = 'SJIS';\nSELECT E'\x95\\', '%s';",
        b'SELECT 1 AS a$b$, 2 AS "%s";',
        b"DO $body$ $$ %s $body$;",
        b"/* /* it's */ %s */",
        b"\\echo it's\nSELECT -- it's\n'%s' \\gset",
    ],
)
def test_data_stays_and_the_next_statement_is_found(context: bytes) -> None:
    script = _DUMP + context % b";\nCREATE ROLE sixfold;\nCREATE TABLESPACE t LOCATION $x$/x$x$;\n"
    for chunk_bytes in (1, 7, 1000):
        assert _adapted(script + _ELSEWHERE, chunk_bytes) == script + _ELSEWHERE.replace(b"/x", b"")


@pytest.mark.parametrize(
    "script",
    [
        b"COPY t FROM stdin (FORMAT binary);\nPGCOPY\n\\.\n" + _ELSEWHERE,
        b"DROP DATABASE main; CREATE ROLE sixfold;",
        _DUMP + b"-- PostgreSQL database cluster dump complete\nDROP DATABASE main;",
        _DUMP + b'CREATE ROLE sixfold2; CREATE DATABASE "Main"; GRANT a TO b GRANTED BY c;',
    ],
)
def test_other_statements_stay(script: bytes) -> None:
    assert _adapted(script) == script


def test_a_tablespace_keeps_all_but_its_place() -> None:
    form = (
        b"create tablespace \"location 'a'\"\n owner location location /* '/y' */ %s with (seq_page_cost=2)"
    )
    assert _adapted(form % b"E'/it\\'s'") == form % b"''"


def test_a_dump_does_not_lock_the_user_out() -> None:
    assert _adapted(_DUMP + b'ALTER ROLE "sixfold" WITH SUPERUSER NOLOGIN;') == _DUMP


@given(
    st.lists(st.sampled_from([*"'\"$\\;\n\r e.é", "--", "/*", "*/", "copy t from stdin;"])), st.integers(1, 9)
)
@settings(deadline=None, derandomize=True, suppress_health_check=list(HealthCheck))
def test_no_byte_is_lost(pieces: list[str], chunk_bytes: int) -> None:
    script = "".join(pieces).encode()
    assert _adapted(script, chunk_bytes) == script
