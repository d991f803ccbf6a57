"""Finds an engine's client programs."""

import os
import shlex
import shutil
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from cluster.errors import CommandFailed
from runtime.programs import Package

NO_LOGIN_FILE: Final = {"MYSQL_TEST_LOGIN_FILE": "/nonexistent"}
"""The client of MySQL 8.0 has no --no-login-paths, and needs this in its environment instead."""


def client_program(package: Package, name: str, bindir: str) -> str:
    """The path of a client program. Raises CommandFailed if there is none."""
    if (found := _find(package, name, bindir)) is None:
        raise CommandFailed(
            f"{name} is not in PATH: add the directory of the {package.name} binaries, or install the"
            " client package"
        )
    return str(found)


def program_command(package: Package, name: str, bindir: str) -> str:
    found = _find(package, name, bindir)
    return shortest_invocation(found) if found else name


def _find(package: Package, name: str, bindir: str) -> Path | None:
    """Find a client program: the one in `bindir`, else the default version's, else the one in PATH.

    PATH comes last, because an older client may refuse to connect to a newer server.
    """
    if ours := shutil.which(name, path=bindir) or shutil.which(name, path=package.installed / "bin"):
        link = Path(sys.executable).with_name(name)  # `make up` creates this link, which is shorter to type
        return link if link.resolve() == Path(ours).resolve() else Path(ours)
    found = shutil.which(name)
    return Path(found) if found else None


def shortest_invocation(program: Path) -> str:
    """The shortest way to type the program: by name if the shell finds it, else by a relative path if there is one."""
    found = shutil.which(program.name)
    if found is not None and Path(found).resolve() == program.resolve():
        return program.name
    path = Path(os.path.abspath(program))
    here = Path.cwd()
    return shlex.quote(str(path.relative_to(here) if path.parent.parent.is_relative_to(here) else path))


def whole_lines(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the same bytes, in blocks that end at line boundaries."""
    begun: list[bytes] = []
    for chunk in chunks:
        lines, newline, rest = chunk.rpartition(b"\n")
        if newline:
            yield b"".join((*begun, lines, newline))
            begun.clear()
        begun.append(rest)
    yield b"".join(begun)
