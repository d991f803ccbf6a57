"""Structured logging. Each event is one line of JSON in the service's log file.

It has a name "noun.verb", the message that log_events.py gives for that name, and fields.
"""

import io
import json
import logging
import os
import sys
from collections.abc import Mapping, MutableMapping
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from runtime.encryption.ciphers import Key
from runtime.encryption.log_text import OWN_LOGS
from runtime.files.directories import make_private
from runtime.files.log_file import LogFile
from runtime.log_events import MESSAGES
from runtime.system.core_dumps import disable_core_dumps

_FILES_KEPT: Final = 3
_FREE_TEXT: Final = frozenset(("reason", "problem", "error", "exception", "state", "statement", "text"))
"""The fields that may quote an engine, and so a row."""


def configure(path: Path) -> None:
    """Send this process's events to a file, in a directory that other users cannot enter."""
    import structlog

    make_private(path.parent)
    root = logging.getLogger()
    root.handlers = [_FileHandler(path)]
    root.setLevel(logging.INFO)
    structlog.configure(
        processors=[
            _add_message,
            structlog.stdlib.add_log_level,
            structlog.processors.TimeStamper(fmt="iso"),
            structlog.processors.format_exc_info,
            _encrypt_free_text,
            structlog.processors.JSONRenderer(),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(logging.INFO),
        logger_factory=structlog.stdlib.LoggerFactory(),
    )


def encrypt_with(key: Key | None) -> None:
    """With a key, keep rows out of all that this process and its engine leave on disk: logs, stderr and core dumps."""
    if key is not None:
        OWN_LOGS.use(key)
        sys.stderr = _EncryptedStderr()
        disable_core_dumps()


class _EncryptedStderr(io.TextIOBase):
    """Takes the tracebacks and last words of a process. The launcher has directed them to a file."""

    def write(self, text: str) -> int:
        with suppress(OSError):
            os.write(2, OWN_LOGS.encrypt(text.encode(errors="backslashreplace")))
        return len(text)


def _encrypt_free_text(logger: object, level: str, fields: MutableMapping[str, Any]) -> Mapping[str, Any]:
    """The text is escaped first, so that the decrypted line is JSON, too. The audit log quotes no engine."""
    for name in _FREE_TEXT.intersection(fields) if OWN_LOGS.is_on and fields["event"] != "audit" else ():
        fields[name] = OWN_LOGS.encrypt(json.dumps(str(fields[name]))[1:-1].encode()).decode()
    return fields


class _FileHandler(logging.Handler):
    """Appends each record to a LogFile, and so never waits for the disk."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self._file = LogFile(path, _FILES_KEPT, _dropped_event)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            line = f"{self.format(record)}\n".encode(errors="backslashreplace")
            is_event = line.startswith(b'{"event"')  # else a library has logged it
            self._file.append(line if is_event else OWN_LOGS.encrypt(line))
        except Exception:
            self.handleError(record)


def _dropped_event(lines: int) -> bytes:
    event = {
        "event": "log.dropped",
        "message": "Lines of this log were dropped, because its disk was stalled or full.",
        "lines": lines,
        "level": "warning",
        "timestamp": datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ"),
    }
    return f"{json.dumps(event)}\n".encode()


def _add_message(logger: object, level: str, fields: Mapping[str, Any]) -> dict[str, Any]:
    """Put the event's name and its message before the other fields."""
    event = fields["event"]
    return {"event": event, "message": MESSAGES.get(event, event), **fields}


def get_logger(name: str) -> Any:
    """Return the logger of one module."""
    return _Logger(name)


class _Logger:
    """A logger that imports structlog on first use. The command line logs no events, and must start quickly."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __getattr__(self, method: str) -> Any:
        import structlog

        return getattr(structlog.get_logger(self._name), method)
