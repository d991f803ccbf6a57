"""The git branch that a cluster belongs to, and the name of that cluster. Pure.

The link is an API record, which is created and deleted with its cluster. So a cluster's name alone proves nothing.
"""

import hashlib
import re
import unicodedata
from collections.abc import Container
from itertools import count
from typing import Final, NamedTuple

BRANCH_PREFIX: Final = "git-branch/"
"""The key prefix of these API records."""

_READABLE_LENGTH_MAX: Final = 24
_HASH_LENGTH: Final = 6


class Branch(NamedTuple):
    """A branch of one repository. The record stores these fields."""

    repository_id: str
    """Random text that the repository stores. A copy of the directory has the same one."""
    git_dir: str
    """The directory that the repository's worktrees share, where it was last seen."""
    name: str

    @property
    def key(self) -> str:
        return BRANCH_PREFIX + self._digest(0)

    def cluster_name(self, taken: Container[str]) -> str:
        """Return an unused name that resembles the branch's, and that is also valid in DNS and the RDS API."""
        letters = unicodedata.normalize("NFKD", self.name).encode("ascii", "ignore").decode().lower()
        words = "-".join(re.findall(r"[a-z0-9]+", letters))
        readable = (words if words[:1].isalpha() else f"branch-{words}")[:_READABLE_LENGTH_MAX].rstrip("-")
        names = (f"{readable}-{self._digest(attempt)[:_HASH_LENGTH]}" for attempt in count())
        return next(name for name in names if name not in taken)

    def _digest(self, attempt: int) -> str:
        return hashlib.sha256(ascii((*self, attempt)).encode()).hexdigest()
