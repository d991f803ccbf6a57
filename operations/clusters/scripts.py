"""Runs a user's script in a worker, where it must reach nothing but the engine.

psql and mysql have commands that run programs and read files. So PostgreSQL gets the script through the driver, and
mysql runs with those commands disabled. That is the protection: `check_needs_no_client` only decides who runs a script.
"""

import re
import subprocess
from collections import deque
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from clients.deployment.engines import fetch
from clients.reporting import listener, notice
from cluster.engine import EngineName
from cluster.engines.mysql_names import quote_name
from cluster.errors import CommandFailed, Declined
from cluster.operations import Channel
from operations.client_programs import NO_LOGIN_FILE, client_program
from operations.clusters.script_databases import connect_target, split_database
from operations.history.engine import Server
from operations.importing.pipelines import Program, run, started
from operations.mysql.dumps import adapted
from operations.postgres.dumps import DumpAdapter
from operations.postgres.script_parts import Part, PartKind, Script
from runtime.files.temporary import memory_file
from runtime.files.user_files import chunks_of
from runtime.network.addresses import host_and_port
from runtime.programs import MYSQL

if TYPE_CHECKING:
    import psycopg

_OUTPUT_LENGTH_MAX: Final = 16 * 1024

_OF_PSQL: Final = re.compile(
    rb"""\Acopy\b.*\bstd(in|out)\b|\bbegin\s+atomic\b|\Aset\s+(names|client_encoding)|(?<!:):(['"{]|(dbname|user|host|port|row_count)\b)""",
    re.S,
)
_MYSQL_TEXT: Final = re.compile(
    r"""'(?:[^'\\]|\\.)*+'|"(?:[^"\\]|\\.)*+"|`[^`]*`|(?:#|--(?=\s))[^\n]*|/\*(?!!).*?\*/""", re.S
)
_OF_MYSQL: Final = re.compile(
    r"\\|\blocal\s+infile\b|(\A|;)\s*((source|system|connect|tee|notee|warnings|nowarning|status|quit|exit)\b|use\s[^;\n]*\n)",
    re.I,
)
_BARE_USE: Final = re.compile(r"(?:\A|(?<=;))\s*(use|\\u)[ \t]+([^\s;]+)(?=[ \t]*$)", re.I | re.M)
_LEAVES_MYSQL: Final = re.compile(r"(?:\A|;)\s*(?=(?:connect|quit|exit|resetconnection)\b|\\[rqx])", re.I)
_LEAVES_PSQL: Final = re.compile(rb"\\(c|connect|q|quit)\b")
_PSQL_COMMIT: Final = b";SET client_min_messages = error; COMMIT; "


def with_commits(engine: EngineName, script: str) -> str:
    """Return the script for the client program, with a COMMIT wherever a session ends.

    Otherwise a script that lacks one would succeed, and change nothing.
    """
    if engine is EngineName.MYSQL:
        for found in reversed(list(_LEAVES_MYSQL.finditer(_mysql_code(script)))):
            script = f"{script[: found.end()]}COMMIT;\n{script[found.end() :]}"
        return f"{script}\n\\g\nCOMMIT \\g\n"
    parts = (
        _PSQL_COMMIT + it.text if it.kind is PartKind.COMMAND and _LEAVES_PSQL.match(it.text) else it.text
        for it in Script([script.encode()]).parts()
    )
    return b"".join([*parts, b"\n", _PSQL_COMMIT]).decode()


def _mysql_code(script: str) -> str:
    """Return a text of the same length, with blanks for comments, and underscores for whatever is quoted."""
    return _MYSQL_TEXT.sub(lambda it: (" " if it[0][0] in "#-/" else "_") * len(it[0]), script)


def _with_use_statements(script: str) -> str:
    """Turn mysql's command `use`, which needs no semicolon, into the statement."""
    for it in reversed(list(_BARE_USE.finditer(_mysql_code(script)))):
        name = script[it.start(2) : it.end()]
        quoted = name if name.startswith("`") else quote_name(name.strip("'\""))
        script = f"{script[: it.start(1)]}USE {quoted};{script[it.end() :]}"
    return script


def _needs_psql(part: Part) -> bool:
    if part.kind is PartKind.COMMAND:
        return not connect_target(part.text.decode())
    return part.kind is PartKind.STATEMENT and _OF_PSQL.search(part.code) is not None


def check_needs_no_client(engine: EngineName, script: str) -> None:
    """Raise Declined if the script uses a feature of the client program, such as including a file."""
    if engine is EngineName.MYSQL:
        program, needs = "mysql", bool(_OF_MYSQL.search(_mysql_code(_with_use_statements(script))))
    else:
        program, needs = "psql", any(map(_needs_psql, Script([script.encode()]).parts()))
    if needs or "\0" in script:
        raise Declined(f"the script uses features of {program} besides SQL")


def run_as_sql(server: Server, script: str) -> bool:
    """Run the script up to its first error, and commit. Reports the end of its output, and returns its success."""
    output = deque[str](maxlen=1000)
    succeeded = (_in_mysql if server.engine is EngineName.MYSQL else _in_postgres)(server, script, output)
    if text := "\n".join(output).strip()[-_OUTPUT_LENGTH_MAX:]:
        listener().line(Channel.SCRIPT, text)
    return succeeded


def _in_postgres(server: Server, script: str, output: deque[str]) -> bool:
    import psycopg

    from operations.postgres.connections import connect_as_user, in_database

    def connect(database: str) -> psycopg.Connection[Any]:
        made = connect_as_user(in_database(server, database), psycopg.adapters)
        made.add_notice_handler(lambda it: output.append(f"{it.severity}:  {it.message_primary}"))
        return made

    try:
        session = connect(server.login.database)
    except psycopg.OperationalError as error:
        raise Declined(f"the worker cannot log in to the clone ({error})") from error
    line = 0
    try:
        for line, statement, database in _statements(server, script):  # noqa: B007
            if statement:
                output += _printed(session.execute(statement))
            if database:
                session.commit()
                session.close()
                session = connect(database)
        session.commit()
    except psycopg.Error as error:
        output.append(f"line {line}: ERROR:  {error}")
        return False
    finally:
        session.close()
    return True


def _printed(cursor: "psycopg.Cursor[Any]") -> Iterator[str]:
    if result := cursor.pgresult:
        for row in range(result.ntuples)[-1000:]:
            values = (result.get_value(row, it) or b"" for it in range(result.nfields))
            yield b" | ".join(values).decode(errors="replace")
    yield cursor.statusmessage or ""


def _statements(server: Server, script: str) -> Iterator[tuple[int, bytes, str]]:
    """Yield each statement with its last line, and the database to connect to after it, if any.

    As in psql, a semicolon within parentheses ends no statement.
    """
    adapter = DumpAdapter(server.login.user.encode(), server.login.database.encode(), notice)
    line, depth, text = 1, 0, b""
    for part in Script(map(adapter.adapted, Script([script.encode()]).parts())).parts():
        if part.kind is PartKind.COMMAND and (database := connect_target(part.text.decode())):
            yield line, text.strip(), database
            text = b""
        else:
            text += part.text
        line += part.text.count(b"\n")
        if part.kind is PartKind.STATEMENT:
            depth += part.code.count(b"(") - part.code.count(b")")
            if depth <= 0:
                yield line, text.lstrip(), ""
                depth, text = 0, b""
    yield line, text.strip(), ""  # the server refuses a comment or a parenthesis that is still open


def _in_mysql(server: Server, script: str, output: deque[str]) -> bool:
    client = _mysql_client(server)
    database, script = split_database(server.engine, _with_use_statements(script))
    if database:  # so that errors have the line numbers of the user's file
        client = client.with_args(f"--database={database}")
    end = [";", *re.findall(r"""^\s*delimiter\s+['"`]?([^\s'"`]+)""", script, re.I | re.M)][-1]
    # The last statement proves that the COMMIT has run, and was not part of a comment that is still open.
    whole = f"{script}\n{end}\nCOMMIT{end}\nSELECT 'COMMIT' AS `` LIMIT 1{end}\n"
    with memory_file() as text:
        text.writelines(adapted([whole.encode()], notice))
        text.seek(0)
        with started(client, stdin=text, stdout=subprocess.PIPE) as running:
            assert running.process.stdout is not None
            printed = b""
            with running.process.stdout as pipe:
                for chunk in chunks_of(pipe):
                    printed = (printed + chunk)[-_OUTPUT_LENGTH_MAX:]
            status, results = running.process.wait(), printed.decode(errors="replace")
            output += (results, running.messages())
    return status == 0 and results.endswith("\nCOMMIT\n")


def _mysql_client(server: Server) -> Program:
    if not server.bindir:  # this machine runs no instance of MySQL
        fetch(EngineName.MYSQL)
    host, port = host_and_port(server.address)
    args = [client_program(MYSQL, "mysql", server.bindir), "--no-defaults", "--protocol=TCP"]
    args += ["--binary-mode", "--local-infile=0", "--skip-reconnect"]
    args += ["--default-character-set=utf8mb4", "--max-allowed-packet=1G"]
    args += [f"--host={host}", f"--port={port}", f"--user={server.login.user}"]
    args += [f"--database={server.login.database}"] if server.login.database else []
    for variables in (
        NO_LOGIN_FILE,
        {**NO_LOGIN_FILE, "MYSQL_PWD": ""},
    ):  # see operations/mysql/connections.py
        try:
            run(Program([*args, "--execute=DO 0"], variables))
        except CommandFailed as error:
            reason = str(error)
        else:
            return Program(args, variables)
    raise Declined(f"the worker cannot log in to the clone ({reason})")
