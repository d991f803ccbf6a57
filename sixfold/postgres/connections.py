"""Connects psycopg and PostgreSQL's client programs to a server."""

from collections.abc import Iterable
from typing import Any

import psycopg
from psycopg.adapt import AdaptersMap
from psycopg.conninfo import make_conninfo

from db_instance.engines.programs import POSTGRES
from runtime.network.addresses import host_and_port
from sixfold.connections.client_programs import client_program
from sixfold.history.engine import Server


def _conninfo(server: Server, settings: Iterable[str] = ()) -> str:
    """Return the connection string. Its empty values override variables that are meant for another server."""
    host, port = host_and_port(server.address)
    options = (each.replace(" ", "").replace("'", "") for each in settings)
    return make_conninfo(
        host=host,
        hostaddr="",
        port=port,
        user=server.login.user,
        dbname=server.login.database,
        options=" ".join(f"--{each}" for each in options),
        client_encoding="UTF8",
        application_name="sixfold",
        connect_timeout=30,
    )


def connect(server: Server, adapters: AdaptersMap | None = None) -> psycopg.Connection[Any]:
    return psycopg.connect(_conninfo(server), autocommit=True, prepare_threshold=None, context=adapters)


def program_words(name: str, server: Server, settings: Iterable[str] = ()) -> list[str]:
    """Return the start of a command for psql or pg_dump. Each setting has the form `name = value`."""
    program = client_program(POSTGRES, name, server.bindir)
    return [program, "--no-password", f"--dbname={_conninfo(server, settings)}"]


def error_text(error: Exception) -> str:
    assert isinstance(error, psycopg.Error)
    return ". ".join(filter(None, [error.diag.message_primary or str(error), error.diag.message_detail]))
