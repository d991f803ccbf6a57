"""Describes a MySQL database with the engine's own statements. It shares no code with the product."""

import json
import re

from tests.exact.mysql_generator import DATABASE, quoted

SETTINGS = [
    "sql_mode",
    "transaction_isolation",
    "event_scheduler",
    "collation_server",
    "explicit_defaults_for_timestamp",
    "auto_increment_increment",
    "div_precision_increment",
    "group_concat_max_len",
    "time_zone",
]


def query(session, statement):
    with session.cursor() as cursor:
        cursor.execute(statement)
        return list(cursor.fetchall())


def _prepare(session):
    query(session, f"USE {DATABASE}")
    query(
        session,
        "SET NAMES utf8mb4, sql_mode = '', time_zone = @@global.time_zone, div_precision_increment = 4",
    )
    query(session, "SET sql_notes = 1 /*!80000 , information_schema_stats_expiry = 0 */")


def _paths(node, path="$"):
    yield path
    if isinstance(node, dict):
        for key, value in node.items():
            if key:  # MySQL 5.7 has no path for the empty key
                yield from _paths(value, f"{path}.{json.dumps(key)}")
    elif isinstance(node, list):
        for at, value in enumerate(node):
            yield from _paths(value, f"{path}[{at}]")


def _expressions(session, table, column, type):
    if type == "json":
        documents = query(session, f"SELECT {column} FROM {table} WHERE {column} IS NOT NULL")
        paths = sorted({path for (text,) in documents for path in _paths(json.loads(text))})
        return [
            f"HEX({column})",
            *(f"JSON_TYPE(JSON_EXTRACT({column}, {session.escape(it)}))" for it in paths),
        ]
    if type.startswith(("float", "double")):  # the text of a number is rounded, but these parts are not
        exponent = f"ceil(log2(abs({column})))"
        return [
            exponent,
            f"CAST({column} / pow(2, {exponent} - 1) * pow(2, 53) AS SIGNED)",
            f"sign({column})",
        ]
    if type.startswith("timestamp"):
        return [f"UNIX_TIMESTAMP({column})"]
    if type.startswith(("enum", "set", "bit")):
        return [f"{column} + 0", f"HEX({column})"]
    return [f"HEX(CAST({column} AS BINARY))"]


def rows(session, name):
    """Return each value of the table, by the row's number and the column."""
    _prepare(session)
    table, found = quoted(name), {}
    columns = [(column, _text(type)) for column, type, *_ in query(session, f"SHOW COLUMNS FROM {table}")]
    for column, type in columns:
        selected = ", ".join(_expressions(session, table, quoted(column), type))
        for number, *values in query(session, f"SELECT {quoted(columns[0][0])}, {selected} FROM {table}"):
            found.setdefault(f"row {number}, {column} {re.sub(r'[(].*', '', type)[:4]}", []).append(values)
    if "PARTITION" not in (create := query(session, f"SHOW CREATE TABLE {table}")[0][1]) and "KEY" in create:
        found["indexes"] = [query(session, f"CHECK TABLE {table}")[-1][3]]
    return {place: sorted(values, key=repr) for place, values in found.items()}


def _text(value):
    return value.decode() if isinstance(value, bytes) else value


def _collations(session, name):
    found = query(session, f"SHOW FULL COLUMNS FROM {quoted(name)}")
    return [(column, (collation or "").replace("utf8_", "utf8mb3_")) for column, _, collation, *_ in found]


def describe(session, *, definitions=True):
    """Return the database as a dictionary. Two series of MySQL spell `definitions` differently."""
    _prepare(session)
    found = {"collation": query(session, "SELECT replace(@@collation_database, 'utf8_', 'utf8mb3_')")}
    objects = [(kind.split()[-1], name) for name, kind in query(session, "SHOW FULL TABLES")]
    for name in [name for kind, name in objects if kind == "TABLE"]:
        found |= {f"{name}: {place}": values for place, values in rows(session, name).items()}
        found[f"{name}: collations"] = _collations(session, name)
        if "ratio" in dict(_collations(session, name)):
            found[f"{name}: default"] = query(
                session, f"SELECT DEFAULT(ratio) + 0e0 FROM {quoted(name)} LIMIT 1"
            )
    for kind in ("FUNCTION", "PROCEDURE"):
        objects += [(kind, it[1]) for it in query(session, f"SHOW {kind} STATUS WHERE db = '{DATABASE}'")]
    events = query(session, "SHOW EVENTS")
    objects += [("EVENT", each[1]) for each in events]
    found["events"] = sorted((each[1], each[10]) for each in events)
    found["triggers"] = [
        (*it[:3], it[3].rstrip("; "), it[4], it[7]) for it in query(session, "SHOW TRIGGERS")
    ]
    found["objects"] = sorted(objects)
    for kind, name in objects if definitions else ():
        [created] = query(session, f"SHOW CREATE {kind} {quoted(name)}")
        # A column's character set is printed or not, depending on how it was declared.
        found[f"{kind} {name}"] = [re.sub(r" CHARACTER SET \w+| COLLATE \w+", "", it) for it in created]
    return found


def settings(session):
    found = dict(query(session, "SHOW GLOBAL VARIABLES"))
    return {name: found[name] for name in SETTINGS}


def assert_same(expected, found, what):
    changed = [key for key in sorted({*expected, *found}) if expected.get(key) != found.get(key)]
    lines = [
        f"{key}:\n  was {expected.get(key)!r:.1500}\n  is  {found.get(key)!r:.1500}" for key in changed[:8]
    ]
    assert not changed, "\n".join([f"{what} changed {len(changed)} things:", *lines])
