"""Turns core dumps off, because they would hold keys and rows in plaintext."""

import resource


def disable_core_dumps(pid: int = 0) -> None:
    """Change this process, or the one with this ID. Its later children inherit that. Raises OSError."""
    # The kernel ignores a limit of 0 if it pipes dumps to a program, and takes a limit of 1 as "never".
    limit = 1 if resource.prlimit(pid, resource.RLIMIT_CORE)[1] else 0
    resource.prlimit(pid, resource.RLIMIT_CORE, (limit, limit))
