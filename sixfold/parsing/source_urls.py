"""Parses the URL and the password of a database to import. Errors never quote the URL, which may contain a password."""

import os
from pathlib import Path
from typing import Final
from urllib.parse import parse_qsl, unquote, urlsplit

from cluster.engine import EngineName
from cluster.errors import CommandFailed
from cluster.imports import ImportSource
from runtime.files.user_files import read_certificates
from runtime.password_file import password_in_environment, read_password

PASSWORD_VARIABLE: Final = "SIXFOLD_SOURCE_PASSWORD"

_SCHEMES: Final = {
    "postgresql": (EngineName.POSTGRES, 5432),
    "postgres": (EngineName.POSTGRES, 5432),
    "mysql": (EngineName.MYSQL, 3306),
}
_OPTIONS: Final = {"ssl-mode": "sslmode", "ssl-ca": "sslrootcert"}
_MODES: Final = {
    "disabled": "disable",
    "preferred": "prefer",
    "required": "require",
    "verify_ca": "verify-ca",
    "verify_identity": "verify-full",
}
"""libpq's names for MySQL's."""

_FORM: Final = (
    "--from needs a URL such as postgresql://USER@HOST:PORT/DATABASE or mysql://USER@HOST:PORT/DATABASE"
)


def parse_source_url(text: str) -> tuple[EngineName, ImportSource]:
    """Raises CommandFailed, and InvalidRequest for the file of CA certificates."""
    try:
        url = urlsplit(text.strip())
        port = url.port
    except ValueError:
        raise CommandFailed(_FORM) from None
    options = {_OPTIONS.get(name, name): value for name, value in parse_qsl(url.query)}
    if url.password is not None or "password" in options:
        raise CommandFailed(
            "the URL must not contain the password, because process lists show it: use --password-file,"
            f" {PASSWORD_VARIABLE} or the prompt"
        )
    user, database = unquote(url.username or ""), unquote(url.path.removeprefix("/"))
    if url.scheme not in _SCHEMES or not (url.hostname and user and database) or url.fragment:
        raise CommandFailed(_FORM)
    if not (user + database).isprintable() or "%" in url.hostname or "," in url.hostname:
        raise CommandFailed(_FORM)
    engine, default_port = _SCHEMES[url.scheme]
    return engine, ImportSource(url.hostname, port or default_port, user, database, "", *_tls_of(options))


def _tls_of(options: dict[str, str]) -> tuple[str, str]:
    """Return the TLS mode and the CA certificates."""
    if options.keys() - _OPTIONS.values():
        raise CommandFailed(
            "the URL may have only the options sslmode and sslrootcert (or ssl-mode and ssl-ca)"
        )
    file = options.get("sslrootcert")
    mode = options.get("sslmode", "verify-ca" if file else "prefer").lower()
    mode = _MODES.get(mode, mode)
    if mode not in _MODES.values():
        raise CommandFailed(f"sslmode must be one of {', '.join(_MODES.values())}")
    if mode.startswith("verify") and not file:
        raise CommandFailed(f"sslmode={mode} needs the source's CA certificates: add sslrootcert=FILE")
    return mode, read_certificates(file, "sslrootcert") if file else ""


def source_password(file: Path | None) -> str:
    """Return the password; empty if none was given. No program that starts later inherits it."""
    password = read_password(file) if file else password_in_environment(PASSWORD_VARIABLE)
    os.environ.pop(PASSWORD_VARIABLE, None)
    return password
