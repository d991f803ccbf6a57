"""Structured logging. Each event is one line of JSON in the service's log file.

It has a name "noun.verb", the message that log_events.py gives for that name, and fields.
"""

import json
import logging
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from runtime.files.log_file import LogFile
from runtime.log_events import MESSAGES

_FILES_KEPT: Final = 3


def configure(path: Path) -> None:
    """Send this process's events to a file."""
    import structlog

    root = logging.getLogger()
    root.handlers = [_FileHandler(path)]
    root.setLevel(logging.INFO)
    structlog.configure(
        processors=[
            _add_message,
            structlog.stdlib.add_log_level,
            structlog.processors.TimeStamper(fmt="iso"),
            structlog.processors.format_exc_info,
            structlog.processors.JSONRenderer(),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(logging.INFO),
        logger_factory=structlog.stdlib.LoggerFactory(),
    )


class _FileHandler(logging.Handler):
    """Appends each record to a LogFile, and so never waits for the disk."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self._file = LogFile(path, _FILES_KEPT, _dropped_event)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            self._file.append(f"{self.format(record)}\n".encode(errors="backslashreplace"))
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
