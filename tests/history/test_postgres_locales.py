"""`sixfold sql` warns about a new database that asks for byte order, and does not get it."""

import pytest

from operations.postgres.locales import asks_for_byte_order
from operations.postgres.script_parts import Script
from sixfold.connections import postgres as client


@pytest.mark.parametrize(
    ("statement", "name"),
    [
        (b"CREATE DATABASE Synapse TEMPLATE template0 LC_COLLATE 'C' LC_CTYPE 'C'", b"synapse"),
        (b'create database "a ""B" with locale=\'POSIX\';', b'a "B'),
        (b"CREATE DATABASE a LC_COLLATE = 'C.UTF-8'", b"a"),
        (b"CREATE DATABASE a LOCALE 'cs-CZ' LC_CTYPE 'C'", None),
        (b"CREATE DATABASE a LOCALE 'C' LOCALE_PROVIDER icu ICU_LOCALE 'und'", None),
        (b"CREATE DATABASE a -- LOCALE 'C'", None),
        (b"SELECT 'CREATE DATABASE a LOCALE C'", None),
    ],
)
def test_only_a_request_for_byte_order_counts(statement: bytes, name: bytes | None) -> None:
    assert asks_for_byte_order(next(Script([statement]).parts())) == name


@pytest.mark.long
def test_the_warning_depends_on_the_template_and_its_advice_works(postgres, capsys) -> None:
    postgres.run("CREATE DATABASE icu TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'und'")
    for options, warns in (
        ("TEMPLATE icu LC_COLLATE 'C'", True),
        ("TEMPLATE template0 LC_COLLATE 'C'", False),
        ("TEMPLATE template0 LOCALE_PROVIDER libc LOCALE 'C'", False),
    ):
        server = postgres.server
        assert client.run(server.address, server.login, "", f"CREATE DATABASE new {options}", read_only=False)
        assert ("the database new sorts with ICU" in capsys.readouterr().err) == warns
        with postgres.engine.connect(server._replace(login=server.login._replace(database="new"))) as session:
            assert session.execute("SELECT 'a' < 'B'").fetchone() == (warns,)
        postgres.run("DROP DATABASE new WITH (FORCE)")
    postgres.run("DROP DATABASE icu")
