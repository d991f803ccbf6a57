"""Reads every password and token that a user supplies, and writes the file with the password of `sixfold`.

The password is the first line, without the white space around it. If the second line is `keep-spaces`, those spaces
belong to the password.
"""

import os
import secrets
from pathlib import Path
from typing import IO, Final

from cluster.security.passwords import is_one_line
from runtime.files.user_files import checked_utf8, chunks_of, decode_text
from runtime.objects.opening import write_privately
from volume.errors import InvalidRequest

_KEEP_SPACES: Final = "\nkeep-spaces"
_REPLICA_FILE: Final = "replica-password"


def new_password() -> str:
    return secrets.token_hex(16)


def new_replica_password() -> str:
    """MySQL takes up to 32 characters for replication, and validate_password may demand all classes of characters."""
    return f"Aa1-{secrets.token_urlsafe(21)}"


def read_password(path: Path) -> str:
    """Read the password, which is empty if the file is. Raises OSError and InvalidRequest."""
    with path.open("rb") as file:
        return read_secret(file, str(path))


def read_secret(file: IO[bytes], name: str) -> str:
    """Like `read_password`, for an open file or a pipe. `name` identifies it in errors."""
    text = checked_utf8(decode_text(chunks_of(file), name), name).rstrip()
    return _checked(text.removesuffix(_KEEP_SPACES) if text.endswith(_KEEP_SPACES) else text.strip(), name)


def write_password(path: Path, password: str) -> None:
    write_privately(path, f"{password}{'' if password == password.strip() else _KEEP_SPACES}\n".encode())


def read_replica_password(password_file: Path) -> str:
    """Read the password of MySQL's replicas, which lies beside that file. It is empty before the first rotation."""
    path = password_file.with_name(_REPLICA_FILE)
    return read_password(path) if path.exists() else ""


def write_replica_password(password_file: Path, password: str) -> None:
    write_password(password_file.with_name(_REPLICA_FILE), password)


def password_in_environment(variable: str = "SIXFOLD_PASSWORD") -> str:
    """Return the variable without what `$(cat FILE)` adds to it, or "" if it is unset or blank.
    Raises InvalidRequest."""
    given = os.environ.get(variable, "").removeprefix("\ufeff").strip("\r\n\t")
    return _checked(given.removesuffix(_KEEP_SPACES), variable) if given.strip() else ""


def _checked(password: str, source: str) -> str:
    if not is_one_line(password):
        raise InvalidRequest(f"{source}: a password is one line of text in UTF-8, without control characters")
    return password
