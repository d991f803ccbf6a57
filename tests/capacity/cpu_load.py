"""Keeps a cluster's writer busy with CPU-bound queries."""

import threading
from contextlib import contextmanager

from sixfold.testing.drivers import rows

WORK = {
    "postgres": "SELECT count(*) FROM generate_series(1, 50000)",
    "mysql": "SELECT benchmark(50000, md5('x'))",
}


@contextmanager
def load_on(cluster):
    over = threading.Event()

    def work():
        with cluster.connect() as session:
            while not over.is_set():
                rows(session, WORK[cluster.engine])

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()
