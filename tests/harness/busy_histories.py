"""Eight clients work on a shop and change its schema, and one of their transactions is a mistake.

The clients work in rounds, at whose end they all commit at once. Within a round, none needs another's locks. After the
undo, the database must equal that of a plain server which has run the same transactions without the mistake.
"""

import json
import random
import re
import shlex
import subprocess
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple, Protocol

from cluster.engine import EngineName
from sixfold.testing.drivers import DRIVERS, rows

CLIENTS: Final = 8
_ROUNDS: Final = 5
_CUSTOMERS: Final = range(1, 41)
_VICTIMS: Final = range(33, 41)
"""The customers that a mistake may delete. Clients do not write to their rows, because that would then have no effect."""

_GROUPS: Final = {"customers": "shop", "orders": "shop", "coupons": "promotions", "visits": "visits"}
"""Foreign keys connect the tables of a group, so a statement that locks a whole table needs the group for itself."""

_SCHEMA: Final = (
    "CREATE TABLE customers (id int PRIMARY KEY, email varchar(40) DEFAULT 'none', plan varchar(20) NOT NULL,"
    " logins int NOT NULL DEFAULT 0)",
    "CREATE INDEX by_email ON customers (email)",
    "CREATE TABLE orders (id int PRIMARY KEY, customer int NOT NULL, total numeric(8, 2),"
    " CONSTRAINT buyer FOREIGN KEY (customer) REFERENCES customers (id) ON DELETE CASCADE)",
    "CREATE TABLE coupons (id int PRIMARY KEY, code varchar(20) NOT NULL, CONSTRAINT one_code UNIQUE (code))",
    "CREATE TABLE redemptions (id int PRIMARY KEY, coupon int NOT NULL,"
    " CONSTRAINT redeemed FOREIGN KEY (coupon) REFERENCES coupons (id))",
    "CREATE TABLE visits (id int PRIMARY KEY, page varchar(20))",
    "CREATE TABLE events (client int, round int)",
    "INSERT INTO customers (id, email, plan) VALUES "
    + ", ".join(f"({n}, 'c{n}@x', 'p{n % 3}')" for n in _CUSTOMERS),
    "INSERT INTO orders VALUES " + ", ".join(f"({n + k}, {n}, {n}.5)" for n in _CUSTOMERS for k in (0, 40)),
    "INSERT INTO coupons VALUES (1, 'first')",
    "INSERT INTO visits VALUES (1, 'home')",
)


class Work(NamedTuple):
    """One client's transaction in one round."""

    statements: list[str]
    is_mistake: bool = False
    is_ddl: bool = False


class Mistake(NamedTuple):
    """Transactions in consecutive rounds, each with a question whose answer it changes."""

    steps: list[tuple[str, str]]
    group: str = ""
    """The group that it locks. Without one, it locks single rows of the shop."""
    obstacle: str = ""
    """A later statement that must make the undo refuse, and a part of that refusal."""
    refusal: str = ""


def _mistakes(victim: int) -> dict[str, Mistake]:
    customer, orders = f"FROM customers WHERE id = {victim}", f"FROM orders WHERE id = {victim}"
    cascade = (f"DELETE {customer}", f"SELECT count(*) {customer}")
    return {
        "cascade": Mistake(
            [cascade], "", f"INSERT INTO customers (id, plan) VALUES ({victim}, 'again')", "changed again"
        ),
        "update": Mistake(
            [("UPDATE customers SET plan = 'wrong'", f"SELECT plan {customer}")],
            "shop",
            "UPDATE customers SET plan = 'chosen' WHERE id = 1",
            "changed again",
        ),
        "insert": Mistake(
            [
                (
                    "INSERT INTO customers (id, plan) VALUES (99, 'p0')",
                    "SELECT plan FROM customers WHERE id = 99",
                )
            ],
            "",
            "INSERT INTO orders (id, customer) VALUES (99, 99)",
            "would change other rows",
        ),
        "two transactions": Mistake([(f"DELETE {orders}", f"SELECT count(*) {orders}"), cascade]),
        "truncate": Mistake([("TRUNCATE visits", "SELECT page FROM visits WHERE id = 1")], "visits"),
        "drop column": Mistake([("ALTER TABLE customers DROP email", f"SELECT email {customer}")], "shop"),
        "drop tables": Mistake(
            [("DROP TABLE redemptions, coupons", "SELECT code FROM coupons WHERE id = 1")], "promotions"
        ),
        "migration": Mistake(
            [
                ("UPDATE customers SET plan = 'wrong'", f"SELECT plan {customer}"),
                ("ALTER TABLE customers DROP email", f"SELECT email {customer}"),
            ],
            "shop",
        ),
    }


KINDS: Final = list(_mistakes(0))


class BusyHistory:
    """The rounds of one seed. Consecutive seeds have different kinds of mistakes."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = random.Random(seed)
        self.kind = KINDS[seed % len(KINDS)]
        self.mistake = _mistakes(rng.choice(_VICTIMS))[self.kind]
        self.is_refused = bool(self.mistake.obstacle) and rng.random() < 0.25
        self._first = rng.randrange(_ROUNDS - len(self.mistake.steps))
        self._changes = dict(zip(rng.sample(range(_ROUNDS), 2), range(2), strict=True))
        self._added: dict[str, list[str]] = {"customers": [], "orders": [], "visits": []}
        self.rounds = [self._round(each) for each in range(_ROUNDS)]

    def _round(self, number: int) -> list[Work]:
        free, special, step = set(_GROUPS.values()), [], number - self._first
        if step >= 0 and self.kind == "drop tables":
            free.remove("promotions")
        if is_wrong := step in range(len(self.mistake.steps)):
            statement = self.mistake.steps[step][0]
            special.append(Work([statement], True, statement.startswith(("ALTER", "DROP", "TRUNCATE"))))
            free.discard(self.mistake.group)
        if number in self._changes:
            tables = [each for each in self._added if _GROUPS[each] in free - {"shop" * is_wrong}] or [
                "added"
            ]
            table = self.rng.choice(tables)
            special.append(Work([self._schema_change(table, self._changes[number])], is_ddl=True))
            free.discard(_GROUPS.get(table, ""))
        ordinary = [self._work(each, number, free, is_wrong) for each in range(CLIENTS - len(special))]
        return self.rng.sample([*special, *ordinary], CLIENTS)

    def _schema_change(self, table: str, number: int) -> str:
        if table not in self._added or self.rng.random() < 0.15:
            return f"CREATE TABLE added_{number} (id int PRIMARY KEY)"
        if self.rng.random() < 0.2:
            return f"CREATE INDEX index_{number} ON {table} (id)"
        self._added[table].append(column := f"extra_{number}")
        return f"ALTER TABLE {table} ADD {column} int{self.rng.choice(['', ' NOT NULL DEFAULT 7'])}"

    def _work(self, client: int, number: int, free: set[str], has_mistake: bool) -> Work:
        own, new = 1 + client + CLIENTS * self.rng.randrange(4), 100 * (number + 1) + client
        choices = []
        if "shop" in free:
            choices += [
                f"UPDATE customers SET logins = logins + 1 WHERE id = {own}",
                f"UPDATE orders SET total = total + 1 WHERE id = {own}",
                f"INSERT INTO customers (id, plan) VALUES ({new}, 'new')",
            ]
            for table in ("customers", "orders"):
                choices += [
                    f"UPDATE {table} SET {each} = {new} WHERE id = {own}" for each in self._added[table]
                ]
            if not has_mistake:  # in MySQL, a cascade locks gaps
                choices.append(f"INSERT INTO orders (id, customer, total) VALUES ({new}, {own}, 1)")
        if "visits" in free:
            choices.append(f"INSERT INTO visits (id, page) VALUES ({new}, 'page')")
        if "promotions" in free:
            choices.append(f"INSERT INTO redemptions VALUES ({new}, 1)")
        chosen = self.rng.sample(choices, min(3, len(choices)))
        return Work([*chosen, f"INSERT INTO events VALUES ({client}, {number})"])


class Ending(NamedTuple):
    """The statement that commits a session's transaction."""

    session: Any
    statement: str
    is_asynchronous: bool = False


class Subject(Protocol):
    """A database with a history."""

    name: EngineName
    url: str

    def record(self) -> None:
        """Make the present state a point of the history."""

    def commit_together(self, endings: Sequence[Ending]) -> None: ...

    def run(self, *words: str) -> subprocess.CompletedProcess[str]: ...


def execute(session: Any, *statements: str) -> None:
    with session.cursor() as cursor:
        for each in statements:
            cursor.execute(each)


def begin(engine: EngineName, session: Any, work: Work, prepared_as: str = "") -> str:
    """Run the work up to its commit, and return the statement that commits it."""
    if engine is EngineName.MYSQL and work.is_ddl:
        return work.statements[0]
    if not prepared_as:
        execute(session, "BEGIN", *work.statements)
        return "COMMIT"
    name = f"'{prepared_as}'"
    if engine is EngineName.POSTGRES:
        execute(session, "BEGIN", *work.statements, f"PREPARE TRANSACTION {name}")
        return f"COMMIT PREPARED {name}"
    execute(session, f"XA START {name}", *work.statements, f"XA END {name}", f"XA PREPARE {name}")
    return f"XA COMMIT {name}"


def succeed(subject: Subject, *words: str) -> str:
    result = subject.run(*words)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def check_undo(subject: Subject, plain: Any, seed: int) -> bool:
    """Run one seed. `plain` is a session on the other server. Returns whether the mistake has shared a flush."""
    history, engine = BusyHistory(seed), subject.name
    with ExitStack() as stack:
        sessions = [
            stack.enter_context(closing(DRIVERS[engine].connect(subject.url))) for _ in range(CLIENTS)
        ]
        execute(sessions[0], *_SCHEMA)
        subject.record()
        since = datetime.now(UTC).isoformat()
        _run_rounds(subject, history, sessions)
        found = [
            json.loads(succeed(subject, "when", question, "--since", since, "--json"))
            for _, question in history.mistake.steps
        ]
        ids = shlex.split(" ".join(f"--transaction {each['transaction']['id']}" for each in found))
        if history.is_refused:
            execute(sessions[0], history.mistake.obstacle)
            expected = dump(engine, sessions[0])
            result = subject.run("undo", *ids, "--merge", "--apply")
            assert result.returncode == 1, result.stdout
            assert history.mistake.refusal in result.stderr
        else:
            execute(plain, *_SCHEMA)
            for work in (each for works in history.rounds for each in works if not each.is_mistake):
                execute(plain, begin(engine, plain, work))
            expected = dump(engine, plain)
            assert dump(engine, sessions[0]) != expected
            succeed(subject, "undo", *ids, "--merge", "--apply")
        assert dump(engine, sessions[0]) == expected
    return any(each["transactions"]["committed"] > 1 for each in found)


def _run_rounds(subject: Subject, history: BusyHistory, sessions: list[Any]) -> None:
    rng, is_postgres = history.rng, subject.name is EngineName.POSTGRES
    for number, works in enumerate(history.rounds):
        endings = []
        for client, (session, work) in enumerate(zip(sessions, works, strict=True)):
            statement = begin(subject.name, session, work, f"client {client}" if rng.random() < 0.15 else "")
            may_be_lost = is_postgres and statement == "COMMIT" and not work.is_ddl and number < _ROUNDS - 1
            endings.append(Ending(session, statement, may_be_lost and rng.random() < 0.25))
        if is_postgres and rng.random() < 0.3:  # the files then have rows of open transactions
            with closing(DRIVERS[subject.name].connect(subject.url)) as other:
                execute(other, "CHECKPOINT")
        subject.commit_together(endings)


_POSTGRES_SCHEMA: Final = """
SELECT concat_ws(' ', attname, format_type(atttypid, atttypmod), attnotnull, pg_get_expr(adbin, adrelid))
FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
WHERE attrelid = '{0}'::regclass AND attnum > 0 AND NOT attisdropped
UNION ALL SELECT conname || ' ' || pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = '{0}'::regclass
UNION ALL SELECT replace(pg_get_indexdef(indexrelid), ' ON ' || current_schema || '.', ' ON ') FROM pg_index WHERE indrelid = '{0}'::regclass
"""


def dump(engine: EngineName, session: Any) -> dict[str, tuple[list[str], Counter]]:
    """Return each table's definition and rows, without the order of columns, which a restored one may change."""
    is_postgres, found = engine is EngineName.POSTGRES, {}
    listing = (
        "SELECT tablename FROM pg_tables WHERE schemaname = current_schema" if is_postgres else "SHOW TABLES"
    )
    for (table,) in rows(session, listing):
        if is_postgres:
            lines = [each for (each,) in rows(session, _POSTGRES_SCHEMA.format(table))]
        else:
            lines = re.split(r",?\n", rows(session, f"SHOW CREATE TABLE {table}")[0][1])
        with session.cursor() as cursor:
            cursor.execute(f"SELECT * FROM {table}")
            names = [each[0] for each in cursor.description]
            found[table] = (
                sorted(lines),
                Counter(frozenset(zip(names, row, strict=True)) for row in cursor.fetchall()),
            )
    return found
