"""How users connect to a cluster: the client programs, and the commands to type."""

import os
import shlex
import shutil
import sys
from collections.abc import Iterable
from pathlib import Path
from urllib.parse import quote

from clients.instance import login_from
from db_instance.engines.programs import POSTGRES
from proto import status_pb2 as pb
from runtime.addresses import host_and_port
from sixfold.errors import CommandFailed
from volume.database import Login


def client_program(name: str) -> Path:
    """The path of a PostgreSQL client program: the one that came with Sixfold, else the one in PATH.

    An older psql or pg_dump refuses to talk to a newer server. Raises CommandFailed if there is none.
    """
    if (found := _find(name)) is None:
        raise CommandFailed(
            f"{name} is not in PATH: add the folder of PostgreSQL's programs, or install its client package"
        )
    return found


def _find(name: str) -> Path | None:
    ours = POSTGRES.installed / "bin" / name
    if ours.exists():
        link = Path(sys.executable).with_name(name)  # `make up` makes it, and it is shorter to type
        return link if link.resolve() == ours.resolve() else ours
    found = shutil.which(name)
    return Path(found) if found else None


def login_of(instances: Iterable[pb.Instance]) -> Login:
    """The names to connect with. Users may have renamed or dropped the first ones."""
    return next(
        (login_from(each.report.login) for each in instances if each.report.role == "writer"), Login()
    )


def how_to_connect(address: str, login: Login) -> list[str]:
    """A psql command, and a URL for drivers."""
    host, port = host_and_port(address)
    psql = _find("psql")
    return [
        f"  {how_to_type(psql) if psql else 'psql'} -h {host} -p {port} -U {shlex.join(login)}",
        f"  postgresql://{quote(login.user, safe='')}@{host}:{port}/{quote(login.database, safe='')}",
    ]


def how_to_type(program: Path) -> str:
    """The shortest way to type the program: by name if the shell finds it, else by a relative path if there is one."""
    found = shutil.which(program.name)
    if found is not None and Path(found).resolve() == program.resolve():
        return program.name
    path = Path(os.path.abspath(program))
    here = Path.cwd()
    return shlex.quote(str(path.relative_to(here) if path.parent.parent.is_relative_to(here) else path))
