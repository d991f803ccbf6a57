"""The ordered trace of a run's events. Two runs of a seed are identical if their digests are equal."""

import asyncio
import hashlib
from collections import Counter
from collections.abc import MutableMapping
from typing import Any

import structlog


class Trace:
    """The recorder of a run's events."""

    def __init__(self, *, echo: bool = False) -> None:
        self.events = 0
        self.logged: Counter[str] = Counter()
        """How often the services logged each event, by level and name."""
        self.bugs: list[str] = []
        """The logged events that indicate a bug."""
        self._digest = hashlib.sha256()
        self._echo = echo

    def note(self, event: str, **fields: Any) -> None:
        self.events += 1
        try:
            now = asyncio.get_running_loop().time()
        except RuntimeError:
            now = -1.0
        line = f"{now:12.6f} {event} " + " ".join(f"{key}={value}" for key, value in fields.items())
        self._digest.update(line.encode())
        if self._echo:
            print(line)

    @property
    def digest(self) -> str:
        return self._digest.hexdigest()

    def capture_events(self) -> None:
        """Add the services' log events to the trace from now on."""
        structlog.configure(processors=[self._take], wrapper_class=structlog.BoundLogger)

    def _take(self, _logger: Any, level: str, event: MutableMapping[str, Any]) -> Any:
        name = event.pop("event")
        error = event.pop("exc_info", None)
        if name == "rpc.bug" or isinstance(error, BaseException):
            self.bugs.append(f"{name}: {error!r}")
        self.logged[f"{level}:{name}"] += 1
        self.note(f"{level}:{name}", **event)
        raise structlog.DropEvent


def stop_capturing() -> None:
    structlog.reset_defaults()
