"""Structured logging. Each event is one line of JSON in the service's log file.

It has a name "noun.verb", the message that log_events.py gives for that name, and fields.
"""

import logging
from collections.abc import Mapping
from logging.handlers import RotatingFileHandler
from pathlib import Path
from typing import Any, Final

from runtime.log_events import MESSAGES

_FILE_BYTES_MAX: Final = 32 * 1024 * 1024
_FILES_KEPT: Final = 3


def configure(path: Path) -> None:
    """Send this process's events to a file."""
    import structlog

    path.parent.mkdir(parents=True, exist_ok=True)
    handler = RotatingFileHandler(path, maxBytes=_FILE_BYTES_MAX, backupCount=_FILES_KEPT)
    handler.setFormatter(logging.Formatter("%(message)s"))
    root = logging.getLogger()
    root.handlers = [handler]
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
