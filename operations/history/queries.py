"""`when` and `diff` as operations, for the console. Their results have the fields of the commands' --json."""

import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from difflib import unified_diff
from typing import Any, Final

from cluster.operations import OperationStep
from operations.comparison.compare import compare, other_differences
from operations.comparison.coverage import Compared
from operations.comparison.text import difference_json
from operations.history.engine import HistoryEngine, Server, Transaction
from operations.history.past import Past, State, open_past
from operations.history.search import Found, commit_time, find_change
from operations.history.selection import select_tables
from operations.history.transactions import id_of, parse_ids, spans_of
from operations.stored.run import Run

_RUN_S_MAX: Final = 130
"""The console cancels a query earlier. After this time it must be gone, so the worker exits."""
_SCHEMA_CHARACTERS_MAX: Final = 100_000


def when(run: Run) -> None:
    with _past(run) as past:
        found = find_change(past, run.cluster, run.arguments["sql"], run.arguments["since_us"], 0)
    run.saved.update(cluster=run.cluster, **found_json(found))


def diff(run: Run) -> None:
    compared = Compared()
    with (
        _past(run) as past,
        past.opened(*_states(past, run)) as sides,
        past.engine.reader(sides[0]) as old,
        past.engine.reader(sides[1]) as new,
    ):
        only, notices = select_tables(past.engine, sides, (old, new), ())
        schema = "\n".join(schema_diff(past.engine, *sides))
        tables, other = compare(old, new, only, compared=compared), other_differences(old, new)
    if len(schema) > _SCHEMA_CHARACTERS_MAX:
        schema = f"{schema[:_SCHEMA_CHARACTERS_MAX]}\n... `sixfold diff` prints the rest."
    before, after = ({"source": run.cluster, "time_s": each.time_us / 1e6} for each in sides)
    run.saved.update(
        old=before,
        new=after,
        schema=schema,
        notices=notices,
        rows=[],
        tables=list(map(difference_json, tables)),
        other=other,
        compared=asdict(compared),
        differs=bool(schema or tables or other),
    )


def _states(past: Past, run: Run) -> Sequence[State]:
    if id := run.arguments.get("transaction"):
        return spans_of(past, run.cluster, parse_ids([id]))[0]
    return [State(run.cluster, each) for each in run.arguments["times_us"]]


@contextmanager
def _past(run: Run) -> Iterator[Past]:
    signal.alarm(_RUN_S_MAX)
    run.advance(OperationStep.COMPARING)
    with open_past(run.cluster, run.dir, run.control, None) as past:
        yield past


def found_json(found: Found) -> dict[str, Any]:
    change, cause = found.change, found.cause
    return {
        "old": _time_json(change.old_us) | change.old._asdict(),
        "new": _time_json(change.new_us) | change.new._asdict(),
        "transactions": found.transactions._asdict(),
        "transaction": _transaction_json(cause.transaction) if cause else None,
        "before": list(map(_transaction_json, cause.before if cause else ())),
        "after": list(map(_transaction_json, cause.after if cause else ())),
        "clones": found.clones,
    }


def _transaction_json(transaction: Transaction) -> dict[str, Any]:
    return {"id": str(id_of(transaction))} | _time_json(transaction.time_us)


def _time_json(time_us: int) -> dict[str, Any]:
    return {"time": commit_time(time_us), "time_s": time_us / 1e6}


def schema_diff(engine: HistoryEngine, old: Server, new: Server) -> list[str]:
    texts = [engine.schema_text(each).splitlines() for each in (old, new)]
    return [] if texts[0] == texts[1] else list(unified_diff(texts[0], texts[1], "old", "new", lineterm=""))
