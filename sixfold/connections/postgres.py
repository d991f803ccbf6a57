"""The PostgreSQL implementation of `EngineClient` (sixfold/engines.py): psql, and URLs."""

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterable, Iterator
from importlib import import_module
from typing import Final
from urllib.parse import quote

from clients.reporting import notice
from cluster.engine import Login
from operations.client_programs import client_program, program_command
from operations.postgres.dumps import WHY_IN_PLACE, DumpAdapter, makes_tablespace_elsewhere
from operations.postgres.script_parts import Script
from runtime.network.addresses import host_and_port
from runtime.programs import POSTGRES
from runtime.sql.environment import libpq_variables_hidden
from sixfold.connections.client_input import OUTCOME_UNKNOWN, run_script

URL_SCHEME: Final = "postgresql"
CATALOG_QUERY: Final = "SELECT count(*) FROM pg_class"
OTHER_LOCALE: Final = (
    "--locale applies only to a new cluster. In this one, create another database: CREATE DATABASE name"
    " TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'sv-SE'"
)
_FINDS_WRITER: Final = (
    "target_session_attrs=read-write&sslmode=require&connect_timeout=2&tcp_user_timeout=2000"
)
"""Without tcp_user_timeout, a client may wait minutes for a partitioned machine."""

_BAD_CONNECTION: Final = 2
"""The exit status of psql, both when it cannot connect and when it loses its connection."""


def setting_name(written: str) -> str:
    return written.strip().lower()


def typed_command(address: str, login: Login, bindir: str) -> str:
    host, port = host_and_port(address)
    return f"{program_command(POSTGRES, 'psql', bindir)} -h {host} -p {port} -U {shlex.join([login.user, _dbname(login)])}"


def _dbname(login: Login) -> str:
    """psql would take some names for an option, a URL or a connection string."""
    if re.fullmatch(r"\w[^=:]*", login.database):
        return login.database
    return "dbname='{}'".format(re.sub(r"['\\]", r"\\\g<0>", login.database))


def lines_for_machines(addresses: list[str], login: Login, bindir: str) -> list[str]:
    user, database = (quote(each, safe="") for each in login)
    url = f"{URL_SCHEME}://{user}@{','.join(addresses)}/{database}?{_FINDS_WRITER}"
    return [f"  {program_command(POSTGRES, 'psql', bindir)} {shlex.quote(url)}"]


def preload() -> None:
    import_module("psycopg")


def answers(address: str, timeout_s: int) -> bool:
    from psycopg import pq

    (host, port), (user, database) = host_and_port(address), Login()
    where = f"host={host} port={port} user={user} dbname={database} connect_timeout={timeout_s}"
    with libpq_variables_hidden():
        return pq.PGconn.ping(where.encode()) == pq.Ping.OK


def run(
    address: str, login: Login, bindir: str, statement: str | None, *, read_only: bool, is_chosen: bool
) -> bool:
    host, port = host_and_port(address)
    psql = [client_program(POSTGRES, "psql", bindir), "-h", host, "-p", str(port)]
    psql += ["-U", login.user, "-d", _dbname(login)]
    environment = {**os.environ, "PGAPPNAME": "sixfold sql"}
    if read_only:
        options = f"{os.environ.get('PGOPTIONS', '')} -c default_transaction_read_only=on"
        environment["PGOPTIONS"] = options.strip()
    if statement is not None:
        status = _run_statement(psql, environment, statement)
    elif not sys.stdin.isatty():
        args = [*psql, "--no-psqlrc", "-v", "ON_ERROR_STOP=1", "-f", "-"]
        status = run_script(args, environment, lambda chunks: _adapted(chunks, login))
    else:
        status = subprocess.run(psql, env=environment, check=False).returncode
    if status == _BAD_CONNECTION and not read_only:
        notice(f"if the connection was lost after the login, {OUTCOME_UNKNOWN}")
    return status == 0


def _run_statement(psql: list[str], environment: dict[str, str], statement: str) -> int:
    """Return the exit status."""
    args = [*psql, "--no-psqlrc", "-c", statement]
    status = subprocess.run(args, env=environment, check=False).returncode
    if status and any(map(makes_tablespace_elsewhere, Script([os.fsencode(statement)]).parts())):
        notice(f"{WHY_IN_PLACE}; use LOCATION '' to create the tablespace inside the volume")
    return status


def _adapted(chunks: Iterable[bytes], login: Login) -> Iterator[bytes]:
    adapter = DumpAdapter(login.user.encode(), login.database.encode(), notice)
    for part in Script(chunks, os.environb.get(b"PGCLIENTENCODING", b"")).parts():
        yield adapter.adapted(part)
