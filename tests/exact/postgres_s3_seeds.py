"""Compares the exports and imports of `aws_s3` with PostgreSQL's own COPY."""

from contextlib import contextmanager
from functools import partial

import psycopg

from tests.exact.postgres_generator import Workload
from tests.harness.s3_engine import export, import_, s3_engine

KEY = "exact/object"


def copied(session, query, options=None):
    with session.cursor().copy(f"COPY ({query}) TO STDOUT" + (f" ({options})" if options else "")) as copy:
        return b"".join(copy)


def _outcome(session, work):
    """Return the result, or "error", and roll back."""
    try:
        with session.transaction(force_rollback=True):
            return work()
    except psycopg.Error as error:
        print(error)
        return "error"


def compare_export(engine, session, query, options):
    def exported():
        rows, files, size = export(session, query, KEY, options)
        data = engine.get(KEY)
        assert (files, size) == (1, len(data))
        return data

    expected = _outcome(session, lambda: copied(session, query, options))
    assert _outcome(session, exported) == expected, (query, options)
    return expected


def compare_import(engine, session, data, options, columns=""):
    def by_copy():
        with session.cursor().copy(f"COPY target {columns and f'({columns})'} FROM STDIN {options}") as copy:
            copy.write(data)
        return sorted(copied(session, "TABLE target", "encoding 'SQL_ASCII'").splitlines())

    def imported():
        import_(session, "target", KEY, options, columns)
        return sorted(copied(session, "TABLE target", "encoding 'SQL_ASCII'").splitlines())

    engine.put(KEY, data)
    expected = _outcome(session, by_copy)
    assert _outcome(session, imported) == expected, options
    return expected


def compare_database(engine, seed):
    workload, equal = Workload(seed, encoding="" if seed else "UTF8"), 0
    workload.create(engine.dsn)
    encoding = f"encoding '{workload.encoding}'"  # some of its characters have no equivalent in UTF-8
    with engine.connect("sixfold", dbname=workload.database, client_encoding="UTF8") as session:
        session.execute("CREATE EXTENSION aws_s3 CASCADE")
        # With the database's values of these settings, COPY cannot read its own output.
        session.execute(
            "SET array_nulls = on; SET xmloption = content; SET extra_float_digits = 1; SET DateStyle = ISO"
        )
        for table in workload.tables:
            session.execute(f"CREATE TEMP TABLE target (LIKE {table.sql})")
            for options in (encoding, f"format csv, header, {encoding}", "format binary"):
                data = compare_export(engine, session, f"TABLE {table.sql}", options)
                equal += data != "error" and compare_import(engine, session, data, f"({options})") != "error"
            session.execute("DROP TABLE target")
    assert equal >= 2 * len(workload.tables)  # COPY itself fails for a type without a binary form
    workload.drop(engine.dsn)


@contextmanager
def _aws_s3(folder):
    with s3_engine(folder) as engine:
        yield partial(compare_database, engine)


SCENARIOS = {"aws-s3": _aws_s3}
