"""Puts a cluster under a known load: one session that waits for the row lock of another."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

from sixfold.testing.drivers import DRIVERS

SECRET = "a private value"
TABLE = '<b>"locked` rows'
_QUOTED = {"postgres": '"<b>""locked` rows"', "mysql": '`<b>"locked`` rows`'}


@contextmanager
def blocked_update(cluster, name, engine):
    """Yield the normalized UPDATE, while it waits. TABLE has the ids 1 to 60 meanwhile."""
    scheme, table = {"postgres": "postgresql"}.get(engine, engine), _QUOTED[engine]
    url = f"{scheme}://sixfold@{cluster.spec().endpoint_of(name)}/main"
    update = f"UPDATE {table} SET note = '{SECRET}' WHERE id = 1"
    connect = DRIVERS[engine].connect
    with closing(connect(url)) as first, closing(connect(url)) as second, ThreadPoolExecutor(1) as thread:
        holder, waiter = first.cursor(), second.cursor()
        holder.execute(f"CREATE TABLE {table} (note text, id int PRIMARY KEY)")
        holder.execute(f"INSERT INTO {table} (id) VALUES {', '.join(f'({n})' for n in range(60, 0, -1))}")
        if engine == "mysql":
            waiter.execute("SET innodb_lock_wait_timeout = 600")
        holder.execute("BEGIN")
        holder.execute(update)
        waiting = thread.submit(waiter.execute, update)
        try:
            marks = ("$1", "$2") if engine == "postgres" else "??"
            yield f"UPDATE {table} SET note = {marks[0]} WHERE id = {marks[1]}"
        finally:
            holder.execute("ROLLBACK")
            waiting.result()
            holder.execute(f"DROP TABLE {table}")


def check_load(cluster, name, statement, wait):
    """Check that `sixfold load` shows the waiting statement and its blocker, without the literals."""
    found = {}

    def is_sampled():
        found.update(json.loads(cluster.must("load", "--cluster", name, "--json", "--top", "200")))
        has_load = any((it["wait"], it["statement"]) == (wait, statement) for it in found["statements"])
        return has_load and any(each["blocked_by"] for each in found["sessions"])

    cluster.until(is_sampled)
    (waiter,) = (each for each in found["sessions"] if each["blocked_by"])
    assert (waiter["state"], waiter["wait"], waiter["statement"]) == ("active", wait, statement)
    holders = [
        it
        for it in found["sessions"]
        if it["id"] in waiter["blocked_by"] and it["instance"] == waiter["instance"]
    ]
    assert [each["state"] for each in holders] == ["idle in transaction"]
    assert SECRET not in json.dumps(found)
    assert statement in cluster.must("load", "--cluster", name, "--top", "200")


def check_table_browser(do, name, schema):
    listed = do("tables", cluster=name)
    assert listed["database"] == "main" and "main" in listed["databases"]
    assert (schema, TABLE) in [(each["schema"], each["name"]) for each in listed["tables"]]
    where = {"cluster": name, "database": "main", "schema": schema}
    first, last = (do("table", **where, table=TABLE, offset=offset) for offset in (0, 50))
    assert [(each["name"], each["is_key"]) for each in first["columns"]] == [("note", False), ("id", True)]
    assert first["rows"] + last["rows"] == [[None, str(n)] for n in range(1, 61)]
    assert (first["has_more"], last["has_more"]) == (True, False)
    assert "has no table" in do("table", **where, table="it's absent")["error"]
    assert "whole number" in do("table", **where, table=TABLE, offset="1; SELECT 1")["error"]
