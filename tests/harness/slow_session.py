"""A session of PostgreSQL that delays its shutdown."""

from collections.abc import Iterator
from contextlib import contextmanager

from tests.harness.dialects import Connect
from tests.harness.waiting import wait_until


@contextmanager
def slow_session(connect: Connect, seconds: int, *, writes: bool) -> Iterator[None]:
    """Hold up a shutdown with a program that exits this long after SIGTERM, and may write to the volume meanwhile."""
    step = "date >>progress; sync progress;" if writes else ""
    script = (
        f'trap "for i in \\$(seq {seconds}); do {step} sleep 1; done; exit" TERM; touch begun; sleep 1000'
    )
    with connect() as session:
        session.execute("COPY (SELECT WHERE false) TO PROGRAM 'rm -f begun'")
        session.pgconn.send_query(f"COPY (SELECT WHERE false) TO PROGRAM '{script}'".encode())
        with connect() as other:
            wait_until(lambda: other.execute("SELECT (pg_stat_file('begun', true)).size = 0").fetchone()[0])
        try:
            yield
        finally:
            session.close()
