"""Keeps libpq's environment variables, which are meant for the user's sessions, away from Sixfold's own.

A connection string cannot override all of them: PGTZ has no parameter, and wins over `options`.
"""

import os
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_IGNORED: Final = re.compile(r"PG(?!PASS|SSL|GSS|KRB|CHANNELBINDING|REQUIRE)")
"""Commands honour only the variables for credentials and encryption."""

_lock: Final = threading.Lock()


def program_environment() -> dict[str, str]:
    """Return the environment for a client program that a command runs, such as pg_dump."""
    return {name: value for name, value in os.environ.items() if not _IGNORED.match(name)}


@contextmanager
def libpq_variables_hidden() -> Iterator[None]:
    """Remove the variables while a command connects. The user's scripts still get them afterwards."""
    with _lock:
        hidden = {name: os.environ.pop(name) for name in list(os.environ) if _IGNORED.match(name)}
        if hidden:
            try:
                yield
            finally:
                os.environ.update(hidden)
            return
    yield  # threads need not wait for each other


def drop_libpq_variables() -> None:
    """Remove all but the password from a service, which has inherited them from the shell of `sixfold up`."""
    for name in list(os.environ):
        if name.startswith("PG") and name != "PGPASSWORD":
            del os.environ[name]
