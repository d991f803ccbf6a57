"""Runs a user's script in a worker, where it must reach nothing but the engine.

psql and mysql have commands that run programs and read files. So PostgreSQL gets the script through the driver, and
mysql runs with those commands disabled. That is the protection: `check_needs_no_client` only decides who runs a script.
"""

import re
import tempfile
from collections import deque
from collections.abc import Iterator
from typing import Final

from cluster.engine import EngineName
from cluster.operations import Channel
from db_instance.engines.programs import MYSQL
from operations.client_programs import NO_LOGIN_FILE, client_program
from operations.deployment.engines import fetch
from operations.errors import CommandFailed, Declined
from operations.history.engine import Server
from operations.importing.pipelines import Program, run, started
from operations.mysql.dumps import adapted
from operations.postgres.dumps import DumpAdapter
from operations.postgres.script_parts import PartKind, Script
from operations.reporting import listener, notice
from runtime.network.addresses import host_and_port

_OUTPUT_LENGTH_MAX: Final = 16 * 1024

_OF_PSQL: Final = re.compile(
    rb"""\Acopy\b.*\bstd(in|out)\b|\bbegin\s+atomic\b|\Aset\s+(names|client_encoding)|(?<!:):(['"{]|(dbname|user|host|port|row_count)\b)""",
    re.S,
)
_MYSQL_TEXT: Final = re.compile(
    r"""'(?:[^'\\]|\\.)*+'|"(?:[^"\\]|\\.)*+"|`[^`]*`|(?:#|--\s)[^\n]*|/\*(?!!).*?\*/""", re.S
)
_OF_MYSQL: Final = re.compile(
    r"\\|\blocal\s+infile\b|(\A|;)\s*((source|system|connect|tee|notee|warnings|nowarning|status|quit|exit)\b|use\s[^;\n]*\n)",
    re.I,
)


def check_needs_no_client(engine: EngineName, script: str) -> None:
    """Raise Declined if the script uses a feature of the client program, such as including a file."""
    if engine is EngineName.MYSQL:
        program, needs = "mysql", bool(_OF_MYSQL.search(_MYSQL_TEXT.sub(" ", script)))
    else:
        parts = Script([script.encode()]).parts()
        program, needs = "psql", any(it.kind is PartKind.COMMAND or _OF_PSQL.search(it.code) for it in parts)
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

    from operations.postgres.connections import connect_as_user

    try:
        session = connect_as_user(server, psycopg.adapters)
    except psycopg.OperationalError as error:
        raise Declined(f"the worker cannot log in to the clone ({error})") from error
    session.add_notice_handler(lambda it: output.append(f"{it.severity}:  {it.message_primary}"))
    line = 0
    try:
        with session:  # it commits an open transaction
            for line, statement in _statements(server, script):  # noqa: B007
                cursor = session.execute(statement)
                if result := cursor.pgresult:
                    for row in range(result.ntuples)[-1000:]:
                        values = (result.get_value(row, it) or b"" for it in range(result.nfields))
                        output.append(b" | ".join(values).decode(errors="replace"))
                output.append(cursor.statusmessage or "")
    except psycopg.Error as error:
        output.append(f"line {line}: ERROR:  {error}")
        return False
    return True


def _statements(server: Server, script: str) -> Iterator[tuple[int, bytes]]:
    """Yield each statement with its last line. As in psql, a semicolon within parentheses ends none."""
    adapter = DumpAdapter(server.login.user.encode(), server.login.database.encode(), notice)
    line, depth, text = 1, 0, b""
    for part in Script([script.encode()]).parts():
        line, text = line + part.text.count(b"\n"), text + adapter.adapted(part)
        if part.kind is PartKind.STATEMENT:
            depth += part.code.count(b"(") - part.code.count(b")")
            if depth <= 0:
                yield line, text.lstrip()
                depth, text = 0, b""
    if text.strip():  # the server refuses a comment or a parenthesis that is still open
        yield line, text


def _in_mysql(server: Server, script: str, output: deque[str]) -> bool:
    client = _mysql_client(server)
    end = [";", *re.findall(r"""^\s*delimiter\s+['"`]?([^\s'"`]+)""", script, re.I | re.M)][-1]
    # The last statement proves that the COMMIT has run, and was not part of a comment that is still open.
    whole = f"{script}\n{end}\nCOMMIT{end}\nSELECT 'COMMIT' AS `` LIMIT 1{end}\n"
    with tempfile.TemporaryFile() as text, tempfile.TemporaryFile() as printed:
        text.writelines(adapted([whole.encode()], notice))
        text.seek(0)
        with started(client, stdin=text, stdout=printed.fileno()) as running:
            status = running.process.wait()
            printed.seek(max(0, printed.seek(0, 2) - _OUTPUT_LENGTH_MAX))
            results = printed.read().decode(errors="replace")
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
