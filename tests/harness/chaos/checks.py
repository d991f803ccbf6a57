"""The checks after all faults are undone: every acknowledged commit is present, and nothing else."""

import time
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from tests.harness.chaos.base_cluster import BaseCluster, health_problems
from tests.harness.chaos.clients import Client
from tests.harness.chaos.faults import scrub
from tests.harness.chaos.history import History
from tests.harness.chaos.workloads import BALLAST_ROWS, SchemaClient, ballast, counts, read_all_keys
from tests.harness.checkers import list_append, register
from tests.harness.dialects import ERRORS, Connection, damage, unequal_readers
from tests.harness.ledger import ACCOUNTS, Ledger
from tests.harness.waiting import becomes_true

SERVES_S_MAX: Final = 90.0
_SHOWN_MAX: Final = 5


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one checker."""

    checker: str
    violations: list[str]
    note: str = ""


def wait_until_served(cluster: BaseCluster) -> Finding:
    """A new connection commits a write."""
    begin, errors = time.monotonic(), []

    def commits() -> bool:
        try:
            with cluster.connect() as connection:
                connection.execute("INSERT INTO later VALUES (%s)", (time.time_ns(),))
        except ERRORS as error:
            errors.append(f"{type(error).__name__}: {' '.join(str(error).split())}")
            return False
        return True

    if becomes_true(commits, SERVES_S_MAX, 0.2):
        return Finding("serves again", [], f"after {time.monotonic() - begin:.1f} s")
    return Finding("serves again", [f"not within {SERVES_S_MAX:.0f} s: {errors[-1]}"])


def wait_until_converged(cluster: BaseCluster) -> Finding:
    """Wait until each group has six segments with the same SCL, and none is being replaced."""
    begin = time.monotonic()
    if cluster.until(cluster.is_converged, cluster.CONVERGED_S_MAX):
        return Finding("all copies", [], f"after {time.monotonic() - begin:.1f} s")
    status = cluster.status()
    if status is None:
        return Finding("all copies", ["the control plane does not answer"])
    scls = [
        f"pg{each['group']} at {each['node']}: {each['scl']}" for each in status["segments"] if each["lag"]
    ]
    return Finding(
        "all copies", [f"not within {cluster.CONVERGED_S_MAX:.0f} s", *health_problems(status), *scls]
    )


def scrub_all(cluster: BaseCluster) -> Finding:
    """Scrub every node twice. The second scrub must find nothing."""
    first = {name: scrub(cluster, name) for name in cluster.nodes}
    whole = cluster.until(cluster.is_converged, cluster.CONVERGED_S_MAX)
    second = {name: scrub(cluster, name) for name in cluster.nodes}
    problems = [f"{name}: {', '.join(found)}" for name, found in second.items() if found]
    problems += [f"{name} does not come to an end of it" for name, found in second.items() if found is None]
    problems += [] if whole else ["afterwards the copies are not whole"]
    return Finding(
        "scrub", problems, f"{sum(len(found or ()) for found in first.values())} found and repaired"
    )


def check_all(
    cluster: BaseCluster, ledger: Ledger, history: History, clients: Sequence[Client]
) -> list[Finding]:
    findings = check_client_results(cluster, ledger, history, clients)
    with cluster.connect() as connection:
        findings += [_counts_finding(connection, len(ledger.acknowledged)), _ballast_finding(connection)]
    return [*findings, check_tables(cluster), check_readers(cluster)]


def check_tables(cluster: BaseCluster) -> Finding:
    return Finding(cluster.dialect.CHECKER, damage(cluster.connect)[:_SHOWN_MAX])


def check_readers(cluster: BaseCluster) -> Finding:
    """Both readers get the writer's rows and GTIDs. No client may run any more."""
    writer = cluster.writer()
    readers = {
        name: partial(cluster.connect, name, reads=True) for name in cluster.instances if name != writer
    }
    return Finding("readers equal", unequal_readers(cluster.connect, readers, SERVES_S_MAX)[:_SHOWN_MAX])


def check_client_results(
    cluster: BaseCluster, ledger: Ledger, history: History, clients: Sequence[Client]
) -> list[Finding]:
    """Check the results that the clients received. All clients must have stopped."""
    findings = [_clients_finding(clients)]
    with cluster.connect() as connection:
        read_all_keys(connection, history)
        builder = SchemaClient.builder
        findings.append(
            Finding("built tables", builder.wrong_tables(connection), f"{builder.built} were built")
        )
    verdict = ledger.verify()
    problems = [f"lost: {verdict.lost[:_SHOWN_MAX]}"] if verdict.lost else []
    problems += [f"there, and was refused: {verdict.ghosts[:_SHOWN_MAX]}"] if verdict.ghosts else []
    note = f"{verdict.rows} rows, {ledger.doubts} were in doubt"
    findings.append(Finding("ledger", problems + verdict.half, note))
    note = f"{len(history.transactions)} transactions"
    findings.append(Finding("list-append", list_append.check(history.transactions, strictly=False), note))
    note = f"{len(history.operations)} operations"
    findings.append(Finding("registers", register.check(history.operations), note))
    return findings


def _clients_finding(clients: Sequence[Client]) -> Finding:
    broken = [f"{each.workload}: {each.unexpected!r}" for each in clients if each.unexpected is not None]
    broken += [
        f"{each.workload}: waits for an answer that does not come" for each in clients if each.is_alive()
    ]
    return Finding("clients", broken)


def _counts_finding(connection: Connection, ledger_rows: int) -> Finding:
    found = counts(connection)
    expected = {"account": ACCOUNTS, "ledger": ledger_rows, "ballast": BALLAST_ROWS}
    problems = [
        f"{table}: {found[table]} rows by count, and not {rows}"
        for table, rows in expected.items()
        if found[table] != rows
    ]
    return Finding("counts", problems, ", ".join(f"{table} {rows}" for table, rows in found.items()))


def _ballast_finding(connection: Connection) -> Finding:
    rows = dict(connection.execute("SELECT id, content FROM ballast").fetchall())
    wrong = [row for row in range(BALLAST_ROWS) if rows.get(row) != ballast(row)]
    churned = connection.execute("SELECT id, version, content FROM churn").fetchall()
    wrong += [row for row, version, content in churned if content != ballast(row, version)]
    problems = [f"{len(wrong)} rows are not what was written: {wrong[:_SHOWN_MAX]}"] if wrong else []
    return Finding("ballast and churn", problems, f"{len(rows) + len(churned)} rows")
