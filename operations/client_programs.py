"""Finds an engine's client programs, and passes a script to one of them."""

import os
import re
import select
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import IO, Final

from db_instance.engines.programs import Package
from operations.errors import CommandFailed
from runtime.files.user_files import CHUNK_BYTES, UserFile

_OTHER_ENCODING: Final = re.compile(
    rb"^(?:/\*!\d+ SET NAMES |SET client_encoding = ')(?!utf8|UTF8)(\w+)", re.M
)
"""An encoding other than UTF-8, as mysqldump and pg_dump declare it."""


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


def run_script(
    words: list[str], environment: Mapping[str, str], adapt: Callable[[Iterable[bytes]], Iterable[bytes]]
) -> bool:
    """Pipe standard input through `adapt` to the client. Return False if the client fails."""
    process = subprocess.Popen(words, env=environment, stdin=subprocess.PIPE)
    assert process.stdin is not None
    try:
        with suppress(BrokenPipeError):  # the client exited early, and has printed why
            process.stdin.writelines(adapt(decoded_script(_standard_input(process.stdin))))
            process.stdin.close()
        return process.wait() == 0
    except KeyboardInterrupt:
        with suppress(subprocess.TimeoutExpired):
            process.wait(timeout=1)  # the client got Ctrl-C too, and cancels its statement
        raise
    finally:
        process.kill()  # at EOF, the client would run a partial statement
        with suppress(BrokenPipeError):
            process.stdin.close()


def decoded_script(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """The script as a client program can read it. Raises CommandFailed and InvalidRequest."""
    file = UserFile(chunks, "the script")
    for number, block in enumerate(whole_lines(file)):
        if number == 0 and block.startswith(b"PGDMP\x01"):
            raise CommandFailed("this is an archive of `pg_dump -Fc`, not a script: load it with pg_restore")
        if file.converted_from and (declared := _OTHER_ENCODING.search(block)):
            raise CommandFailed(
                f"the script is saved as {file.converted_from}, but declares the encoding {declared[1].decode()},"
                " which would garble its text: dump it again straight into a file"
                " (pg_dump --file, mysqldump --result-file)"
            )
        yield block


def _standard_input(to_client: IO[bytes]) -> Iterator[bytes]:
    """Yield the input as it arrives, and flush the client's pipe before each wait.

    Raises BrokenPipeError if the client exits.
    """
    events = select.poll()
    events.register(sys.stdin, select.POLLIN)
    events.register(to_client, select.POLLERR)
    while True:
        to_client.flush()
        if to_client.fileno() in dict(events.poll()):
            raise BrokenPipeError
        if not (chunk := os.read(sys.stdin.fileno(), CHUNK_BYTES)):
            return
        yield chunk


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


def print_notice(line: str) -> None:
    print(f"sixfold: {line}", file=sys.stderr)
