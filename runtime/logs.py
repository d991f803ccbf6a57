"""Structured logging. Each event is one line of JSON in the service's log file, with a name "noun.verb" and fields."""

import logging
from logging.handlers import RotatingFileHandler
from pathlib import Path
from typing import Any, Final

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
            structlog.stdlib.add_log_level,
            structlog.processors.TimeStamper(fmt="iso"),
            structlog.processors.format_exc_info,
            structlog.processors.JSONRenderer(),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(logging.INFO),
        logger_factory=structlog.stdlib.LoggerFactory(),
    )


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
