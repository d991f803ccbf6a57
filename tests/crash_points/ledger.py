"""What a database must contain after each transaction of a history."""

from typing import NamedTuple

from db_instance.engines.mysql.sessions import SqlSession


class State(NamedTuple):
    """The GTIDs of a server, and each table's definition and checksum."""

    executed: str
    tables: dict[str, tuple[str, int]]


async def state_of(session: SqlSession) -> State:
    tables = {}
    for name in [row["Tables_in_main"] for row in await session.query("SHOW TABLES IN main")]:
        (definition,) = await session.query(f"SHOW CREATE TABLE main.{name}")
        (content,) = await session.query(f"CHECKSUM TABLE main.{name}")
        tables[name] = definition["Create Table"], content["Checksum"]
    return State(await session.value("@@global.gtid_executed"), tables)


class Ledger:
    """The states of a history, each with the number of the volume's commits when it was acknowledged."""

    def __init__(self) -> None:
        self._states: list[tuple[int, State]] = []

    def add(self, commits: int, state: State) -> None:
        self._states.append((commits, state))

    def check(self, commits: int, found: State) -> None:
        """The state after this many commits must be the last acknowledged one, or the next."""
        last = sum(acknowledged <= commits for acknowledged, _ in self._states) - 1
        allowed = [state for _, state in self._states[last : last + 2]]
        assert found in allowed, f"the server has {found} instead of one of {allowed}"
