"""Connects PyMySQL to a server."""

import os
from collections.abc import Callable
from functools import partial
from typing import Any

import pymysql
from pymysql.constants import CLIENT, CR, ER

from operations.history.engine import Server
from runtime.network.addresses import host_and_port, is_loopback
from runtime.sql import mysql
from runtime.tls.engine_clients import engine_tls

_Driver = Callable[..., "pymysql.Connection[Any]"]


def connect(server: Server) -> "pymysql.Connection[Any]":
    """Open one of Sixfold's own sessions."""
    return _log_in(mysql.connect, server)


def connect_as_user(server: Server) -> "pymysql.Connection[Any]":
    """Open a session for the user's SQL."""
    return _log_in(partial(pymysql.connect, autocommit=True), server)


def is_disconnect(error: Exception) -> bool:
    """PyMySQL reports a connection that it has closed as error 0."""
    return error.args[0] in (CR.CR_SERVER_GONE_ERROR, CR.CR_SERVER_LOST, ER.SERVER_SHUTDOWN, 0)


def _log_in(driver: _Driver, server: Server) -> "pymysql.Connection[Any]":
    """Connect without selecting a database, because the default one may not exist."""
    password = os.environ.get("MYSQL_PWD", "")
    try:
        return _connect(driver, server, password)
    except pymysql.OperationalError as error:
        # A secondary region stores its primary's password, which its own loopback account rejects.
        if (
            password
            and error.args[0] == ER.ACCESS_DENIED_ERROR
            and is_loopback(host_and_port(server.address)[0])
        ):
            return _connect(driver, server, "")
        raise


def _connect(driver: _Driver, server: Server, password: str) -> "pymysql.Connection[Any]":
    host, port = host_and_port(server.address)
    return driver(
        host=host,
        port=port,
        user=server.login.user,
        password=password.encode(),
        ssl=engine_tls() if password else None,
        connect_timeout=30,
        client_flag=CLIENT.MULTI_STATEMENTS,
    )


def rows_of(connection: "pymysql.Connection[Any]", query: str, *values: object) -> list[tuple[Any, ...]]:
    with connection.cursor() as cursor:
        cursor.execute(query, values or None)
        return list(cursor.fetchall())


def execute(connection: "pymysql.Connection[Any]", statements: str) -> None:
    with connection.cursor() as cursor:
        cursor.execute(statements)
        while cursor.nextset():
            pass
