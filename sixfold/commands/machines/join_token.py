"""Reads the token with which a machine joins: from a file, the environment, a prompt or a pipe."""

import os
import sys
from functools import partial
from pathlib import Path
from typing import Final

import typer

from clients.deployment.access import token_in_environment
from cluster.errors import CommandFailed
from runtime.files.user_files import UserFile
from runtime.password_file import read_secret

_TOKEN_BYTES_MAX: Final = 4096
NEEDS_JOIN_TOKEN: Final = "create one with `sixfold machines invite` on a machine of the deployment"


def read_join_token(file: Path | None, advice: str) -> str:
    if file is not None:
        try:
            with sys.stdin.buffer if str(file) == "-" else file.open("rb") as source:
                token = read_secret(source, f"the token in {file}")
        except OSError as error:
            raise CommandFailed(f"cannot read the join token in {file}: {error.strerror}") from error
    elif not (token := token_in_environment()):
        token = typer.prompt("Token", hide_input=True) if sys.stdin.isatty() else _first_line()
    if not token.strip():
        raise CommandFailed(f"a join token is required, in SIXFOLD_TOKEN or --token-file: {advice}")
    if not (all(token.strip().partition(".")) and token.strip().isascii()):
        raise CommandFailed(f"the join token is invalid or incomplete: {advice}")
    return token.strip()


def _first_line() -> str:
    """Read one line of standard input, without waiting for its writer to close it."""
    file = UserFile(iter(partial(os.read, sys.stdin.fileno(), _TOKEN_BYTES_MAX), b""), "the token")
    line = b""
    for chunk in file:
        if b"\n" in (line := line + chunk) or len(line) > _TOKEN_BYTES_MAX:
            break
    return line.partition(b"\n")[0].decode(errors="replace")
