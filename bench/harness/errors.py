"""The error of a measurement."""


class BenchFailed(Exception):
    """A measurement cannot continue. The user sees only the message."""
