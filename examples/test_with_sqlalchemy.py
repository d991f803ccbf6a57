"""SQLAlchemy: the schema is created once, and each test really commits, in a clone of its own."""

import pytest
from sqlalchemy import create_engine, make_url, select
from sqlalchemy.exc import OperationalError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "account"
    name: Mapped[str] = mapped_column(primary_key=True)
    balance: Mapped[int]


def engine_for(cluster):
    return create_engine(make_url(cluster.url).set(drivername="postgresql+psycopg"))


@pytest.fixture(scope="session")
def schema(sixfold_cluster):
    engine = engine_for(sixfold_cluster)
    Base.metadata.create_all(engine)  # or run Alembic's migrations
    with Session(engine) as session, session.begin():
        session.add(Account(name="Ada", balance=100))
    engine.dispose()


@pytest.fixture
def session(schema, sixfold_clone):
    engine = engine_for(sixfold_clone)
    with Session(engine) as session:
        yield session
    engine.dispose()


def test_a_crash_keeps_only_what_was_committed(session, sixfold_clone):
    ada = session.get(Account, "Ada")
    ada.balance = 70
    session.commit()
    ada.balance = 0
    session.flush()

    sixfold_clone.kill_writer()

    with pytest.raises(OperationalError):
        session.commit()
    session.rollback()
    assert session.scalar(select(Account.balance)) == 70


def test_the_next_test_begins_with_the_original_rows(session):
    assert session.scalar(select(Account.balance)) == 100
