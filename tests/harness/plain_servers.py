"""A PostgreSQL or MySQL server on the local disk, without Sixfold."""

import os
import shutil
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from cluster.engine import EngineName
from runtime.programs import MYSQL, POSTGRES
from sixfold.testing.drivers import DRIVERS
from tests.harness.ports import free_ports
from tests.harness.waiting import wait_until

_USER: Final = "nobody" if os.geteuid() == 0 else None


def _postgres(port: int) -> tuple[Sequence[str | Path], Sequence[str | Path], str]:
    programs = POSTGRES.installed.resolve() / "bin"
    create: list[str | Path] = [
        programs / "initdb",
        "-D",
        "data",
        "-U",
        "sixfold",
        "-E",
        "UTF8",
        "--locale=C",
        "--no-sync",
    ]
    serve: list[str | Path] = [
        programs / "postgres",
        "-D",
        "data",
        "-p",
        str(port),
        "-h",
        "127.0.0.1",
        "-k",
        "",
        "-F",
    ]
    return create, serve, f"postgresql://sixfold@127.0.0.1:{port}/postgres"


def _mysql(port: int, folder: Path) -> tuple[Sequence[str | Path], Sequence[str | Path], str]:
    common: list[str | Path] = [
        MYSQL.installed / "bin/mysqld",
        "--no-defaults",
        f"--datadir={folder / 'data'}",
    ]
    common += ["--innodb-flush-log-at-trx-commit=0", "--innodb-flush-method=nosync", "--skip-log-bin"]
    common += [
        "--character-set-server=utf8mb4",
        "--collation-server=utf8mb4_0900_ai_ci",
        "--performance-schema=OFF",
    ]
    serve = [*common, f"--port={port}", "--bind-address=127.0.0.1", "--mysqlx=OFF", "--socket=mysql.sock"]
    return [*common, "--initialize-insecure"], serve, f"mysql://root@127.0.0.1:{port}/"


@contextmanager
def plain_server(engine: EngineName, *options: str) -> Iterator[str]:
    """Run a new server, and yield its superuser's URL. `options` are added to its command line."""
    with server_folder() as folder, serving(engine, folder, *options) as (url, _):
        yield url


@contextmanager
def server_folder() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="sixfold-plain-") as name:
        if _USER:
            shutil.chown(name, _USER)
        yield Path(name)


@contextmanager
def serving(
    engine: EngineName, folder: Path, *options: str, creation: Sequence[str] = ()
) -> Iterator[tuple[str, "subprocess.Popen[bytes]"]]:
    """Run a server on the directory `data` of the folder, which is created if it is missing."""
    is_postgres, port = engine is EngineName.POSTGRES, free_ports(1)
    create, serve, url = _postgres(port) if is_postgres else _mysql(port, folder)
    if not (folder / "data").exists():
        subprocess.run([*create, *creation], cwd=folder, user=_USER, check=True, capture_output=True)
    with subprocess.Popen([*serve, *options], cwd=folder, user=_USER, stderr=subprocess.DEVNULL) as server:
        try:
            wait_until(lambda: server.poll() is not None or _answers(engine, url), f"{engine.label} to start")
            assert server.poll() is None, f"{engine.label} has exited"
            yield url, server
        finally:
            server.send_signal(signal.SIGQUIT if is_postgres else signal.SIGKILL)


def _answers(engine: EngineName, url: str) -> bool:
    with suppress(OSError, DRIVERS[engine].error):
        socket.create_connection(
            ("127.0.0.1", urlsplit(url).port)
        ).close()  # far cheaper than PyMySQL's attempt
        DRIVERS[engine].connect(url).close()
        return True
    return False
