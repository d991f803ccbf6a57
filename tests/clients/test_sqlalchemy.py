"""SQLAlchemy: the ORM, and reflection of what it made."""

import enum
from datetime import date
from decimal import Decimal
from typing import Any

from sqlalchemy import ForeignKey, MetaData, Numeric, create_engine, func, inspect, select
from sqlalchemy.dialects.postgresql import ARRAY, JSONB, insert
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship, selectinload
from sqlalchemy.types import String

from tests.harness.postgres_database import Database


class Kind(enum.Enum):
    """The values of an enum column."""

    NOVEL = "novel"
    PLAY = "play"


class Base(DeclarativeBase):
    """The base of the ORM models."""


class Author(Base):
    """An ORM model with a unique column and a cascading relationship."""

    __tablename__ = "author"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(String(50), unique=True)
    books: Mapped[list["Book"]] = relationship(back_populates="author", cascade="all, delete-orphan")


class Book(Base):
    """An ORM model with PostgreSQL's own column types."""

    __tablename__ = "book"
    id: Mapped[int] = mapped_column(primary_key=True)
    title: Mapped[str]
    kind: Mapped[Kind]
    price: Mapped[Decimal] = mapped_column(Numeric(10, 2), index=True)
    published: Mapped[date | None]
    tags: Mapped[list[str]] = mapped_column(ARRAY(String), default=list)
    details: Mapped[dict[str, Any] | None] = mapped_column(JSONB)
    author_id: Mapped[int] = mapped_column(ForeignKey("author.id"))
    author: Mapped[Author] = relationship(back_populates="books")


def test_orm(database: Database) -> None:
    engine = create_engine(database.url("postgresql+psycopg"))
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        jane = Author(name="Jane", books=[_book("Emma", "9.99"), _book("Persuasion", "7.50")])
        session.add_all([jane, Author(name="Will", books=[_book("Hamlet", "5.00", Kind.PLAY)])])
        session.commit()
    with Session(engine) as session:
        found = session.scalars(
            select(Author).options(selectinload(Author.books)).order_by(Author.name)
        ).all()
        assert [[book.title for book in author.books] for author in found] == [
            ["Emma", "Persuasion"],
            ["Hamlet"],
        ]
        total = select(func.sum(Book.price)).where(Book.kind == Kind.NOVEL, Book.details["new"].as_boolean())
        assert session.scalar(total) == Decimal("17.49")
        again = insert(Author).values(name="Jane").on_conflict_do_nothing().returning(Author.id)
        assert session.execute(again).all() == []
        session.delete(found[0])
        session.commit()
        assert session.scalar(select(func.count()).select_from(Book)) == 1
    engine.dispose()


def _book(title: str, price: str, kind: Kind = Kind.NOVEL) -> Book:
    return Book(title=title, price=Decimal(price), kind=kind, tags=["a", "b"], details={"new": True})


def test_reflection(database: Database) -> None:
    engine = create_engine(database.url("postgresql+psycopg"))
    Base.metadata.create_all(engine)
    found = MetaData()
    found.reflect(engine)
    book = found.tables["book"]
    assert [column.name for column in book.columns] == [column.name for column in Book.__table__.columns]
    assert repr(book.c.price.type) == "NUMERIC(precision=10, scale=2)"
    assert [key.target_fullname for key in book.foreign_keys] == ["author.id"]
    inspector = inspect(engine)
    assert [index["name"] for index in inspector.get_indexes("book")] == ["ix_book_price"]
    assert inspector.get_unique_constraints("author")[0]["column_names"] == ["name"]
    engine.dispose()


async def test_async_engine(database: Database) -> None:
    engine = create_async_engine(database.url("postgresql+asyncpg"))
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)
        await connection.execute(insert(Author).values([{"name": "Jane"}, {"name": "Will"}]))
    async with engine.connect() as connection:
        assert await connection.scalar(select(func.count()).select_from(Author)) == 2
    await engine.dispose()
