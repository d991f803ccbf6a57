"""PyMySQL, mysqlclient, SQLAlchemy and Django."""

import subprocess
import sys
from datetime import datetime
from decimal import Decimal
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

import pytest
from sqlalchemy import JSON, ForeignKey, MetaData, String, create_engine, select
from sqlalchemy.dialects.mysql import insert
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

from tests.harness.tools import IS_CI

_needs_mysqlclient = pytest.mark.skipif(
    not (IS_CI or find_spec("MySQLdb")), reason="mysqlclient could not be built"
)


@pytest.mark.parametrize("driver", ["pymysql", pytest.param("MySQLdb", marks=_needs_mysqlclient)])
def test_values_and_transactions(mysql, driver: str) -> None:
    row = ("it's 🐬", bytes(range(256)), Decimal("9.99"), datetime(2026, 1, 2, 3, 4, 5, 6), None)
    with import_module(driver).connect(**mysql.where) as session, session.cursor() as cursor:
        cursor.execute("CREATE TABLE t (a text, b blob, c decimal(5, 2), d datetime(6), e int)")
        cursor.executemany("INSERT INTO t VALUES (%s, %s, %s, %s, %s)", [row, row])
        session.commit()
        cursor.execute("DELETE FROM t")
        session.rollback()
        cursor.execute("TABLE t")
        assert list(cursor.fetchall()) == mysql.ask_reader("TABLE t") == [row, row]


class Base(DeclarativeBase):
    """The base of the ORM models."""


class Author(Base):
    """An ORM model with a unique column and a relationship."""

    __tablename__ = "author"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(String(50), unique=True)
    books: Mapped[list["Book"]] = relationship()


class Book(Base):
    """An ORM model with a JSON column and a foreign key."""

    __tablename__ = "book"
    id: Mapped[int] = mapped_column(primary_key=True)
    details: Mapped[dict] = mapped_column(JSON)
    author_id: Mapped[int] = mapped_column(ForeignKey("author.id"))


def test_sqlalchemy(mysql) -> None:
    engine = create_engine(mysql.url("pymysql"))
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        session.add(Author(name="Jane", books=[Book(details={"title": "Emma"}), Book(details={})]))
        session.commit()
        session.execute(insert(Author).values(name="Jane").on_duplicate_key_update(name="Jane Austen"))
        wrote_emma = select(Author.name).join(Book).where(Book.details["title"].as_string() == "Emma")
        assert session.scalars(wrote_emma).all() == ["Jane Austen"]
    found = MetaData()
    found.reflect(engine)
    assert [key.target_fullname for key in found.tables["book"].foreign_keys] == ["author.id"]
    engine.dispose()


def test_django(mysql) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "tests.clients.django_site", "mysql", *map(str, mysql.where.values())],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        timeout=100,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert mysql.ask_reader("SELECT username FROM auth_user") == [("ada",)]
