"""The MySQL implementation of `EngineClient` (sixfold/engines.py): the mysql program, and URLs."""

import os
import re
import shlex
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final
from urllib.parse import quote

from clients.reporting import notice
from cluster.engine import Login
from cluster.errors import CommandFailed
from operations.client_programs import NO_LOGIN_FILE, client_program, program_command
from operations.mysql.dumps import adapted
from runtime.files.temporary import memory_file
from runtime.network.addresses import host_and_port, is_loopback
from runtime.programs import MYSQL
from sixfold.connections.client_input import OUTCOME_UNKNOWN, run_script

URL_SCHEME: Final = "mysql"
CATALOG_QUERY: Final = "SELECT count(*) FROM information_schema.tables"
OTHER_LOCALE: Final = (
    "--locale applies only to PostgreSQL. In MySQL, each database has a collation: sixfold sql 'ALTER"
    " DATABASE main COLLATE utf8mb4_sv_0900_ai_ci'"
)

_LOST: Final = re.compile(rb"^ERROR (1053|2006|2013|2055) (?!.*Lost connection to MySQL server at )", re.M)
"""The errors for a connection that is lost after the login."""

_FULL_UNICODE: Final = "--default-character-set=utf8mb4"
_OPTION_FILES: Final = ("~/.my.cnf", "~/.mylogin.cnf")
_NO_OPTION_FILES: Final = ("--no-defaults", "--no-login-paths")
"""A password in the option files is meant for another server, and an account without a password
rejects it.
"""


def setting_name(written: str) -> str:
    return written.strip().lower().replace("-", "_").lstrip("_")


def typed_command(address: str, login: Login, bindir: str) -> str:
    has_files = any(os.path.exists(os.path.expanduser(file)) for file in _OPTION_FILES)
    options, environment = _without_option_files(bindir) if has_files else ((), {})
    args = [*options, *_connection_args(address, login)]
    if sys.flags.utf8_mode:  # the shell has no working locale, and mysql would take latin1 or three-byte utf8
        args.append(_FULL_UNICODE)
    assignments = [f"{name}={value}" for name, value in environment.items()]
    return " ".join([*assignments, program_command(MYSQL, "mysql", bindir), shlex.join(args)])


def _without_option_files(bindir: str) -> tuple[Sequence[str], Mapping[str, str]]:
    """Return the options and the environment with which this directory's client ignores the user's option files."""
    with suppress(CommandFailed, OSError):
        probe = [client_program(MYSQL, "mysql", bindir), "--no-defaults", "--version"]
        if b"Ver 8.0." in subprocess.run(probe, capture_output=True).stdout:
            return _NO_OPTION_FILES[:1], NO_LOGIN_FILE
    return _NO_OPTION_FILES, {}


def lines_for_machines(addresses: list[str], login: Login, bindir: str) -> list[str]:
    """Use the first address and list the others, because most MySQL clients accept only one."""
    user, database = (quote(each, safe="") for each in login)
    others = [f"  The same works with {' and '.join(addresses[1:])}"] if addresses[1:] else []
    command = f"  {typed_command(addresses[0], login, bindir)} --ssl-mode=REQUIRED -p"
    return [command, f"  {URL_SCHEME}://{user}@{addresses[0]}/{database}", *others]


def _connection_args(address: str, login: Login) -> list[str]:
    host, port = host_and_port(address)
    database = f"--database={login.database}" if login.database.startswith("-") else login.database
    return ["-h", host, "-P", str(port), "-u", login.user, *filter(None, [database])]


def preload() -> None:
    """Import nothing, because `answers` needs no driver."""


def answers(address: str, timeout_s: int) -> bool:
    """Return whether the server sends its greeting."""
    try:
        with socket.create_connection(host_and_port(address), timeout_s) as connection:
            return bool(connection.recv(1024))
    except OSError:
        return False


def _probe_command(mysql: list[str], address: str, login: Login) -> list[str]:
    return [*mysql, *_connection_args(address, login), "-e", "DO 0"]


def _drop_refused_password(mysql: list[str], address: str, login: Login) -> None:
    """Unset MYSQL_PWD if the server rejects it.

    A secondary region on loopback stores its primary's password, but its own loopback account rejects every
    password.
    """
    if os.environ.get("MYSQL_PWD") and is_loopback(host_and_port(address)[0]):
        without = {name: value for name, value in os.environ.items() if name != "MYSQL_PWD"}
        probe = _probe_command(mysql, address, login._replace(database=""))
        denied = b"ERROR 1045 " in subprocess.run(probe, capture_output=True).stderr
        if denied and subprocess.run(probe, env=without, capture_output=True).returncode == 0:
            del os.environ["MYSQL_PWD"]


def _present_login(mysql: list[str], address: str, reported: Login) -> Login:
    """Check the default database, because `main` may have been dropped or recreated since the instance's
    report, which is up to a second old.
    """
    usual = reported._replace(database=Login().database)
    if subprocess.run(_probe_command(mysql, address, usual), capture_output=True).returncode == 0:
        return usual
    return reported._replace(database="") if reported == usual else reported


def run(
    address: str, login: Login, bindir: str, statement: str | None, *, read_only: bool, is_chosen: bool
) -> bool:
    os.environ.update(NO_LOGIN_FILE)  # every version understands this
    args = [client_program(MYSQL, "mysql", bindir), "--no-defaults", "--protocol=TCP", "--local-infile"]
    args += [_FULL_UNICODE, "--max-allowed-packet=1G"]
    _drop_refused_password(args, address, login)
    args += _connection_args(address, login if is_chosen else _present_login(args, address, login))
    if read_only:
        args.append("--init-command=SET SESSION TRANSACTION READ ONLY")
    if statement is None and sys.stdin.isatty():
        return subprocess.run(args, check=False).returncode == 0
    # The exit status does not tell a lost connection from another error. mysql stops at the first one.
    with memory_file() as errors:
        try:
            if statement is not None:
                status = subprocess.run(
                    [*args, "-e", statement or " "], stderr=errors, check=False
                ).returncode
            else:
                status = run_script(
                    [*args, "--unbuffered"], os.environ, lambda it: adapted(it, notice), errors
                )
        finally:
            errors.seek(0)
            print((printed := errors.read()).decode(errors="replace"), end="", file=sys.stderr)
    if _LOST.search(printed) and not read_only:
        notice(f"the connection was lost, so {OUTCOME_UNKNOWN}")
    return status == 0
