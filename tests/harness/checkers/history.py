"""The outcome of a client's request."""

from enum import Enum


class Outcome(Enum):
    """What a client knows about its request."""

    OK = "ok"
    """The client was told that it is done."""
    FAILED = "failed"
    """The client was told that it is not done, and never will be."""
    UNKNOWN = "unknown"
    """The client got no answer. The request may take effect at any time after its start, or never."""
