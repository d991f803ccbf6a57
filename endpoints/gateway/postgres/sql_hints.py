"""Extracts hints from a client's SQL about session state that PostgreSQL does not expose. Pure."""

import re
from typing import Final

from endpoints.gateway.postgres.sql_text import bare_text

_NAMES_MAX: Final = 256
_NAME: Final = rb"[a-z_][\w$]{0,62}(?:\.[a-z_][\w$]{0,62}){1,4}"
_DOTTED: Final = re.compile(rb"(?<![\w$])" + _NAME)
_SET: Final = re.compile(rb"(?:\bset\s+(?:session\s+|local\s+)?|')(" + _NAME + rb")")
_COMMENT_IN_SET: Final = re.compile(rb"set\s*(?:(?:session|local)\s*)?(?:/\*|--)")
_SEEDS: Final = re.compile(
    rb"\bsetseed\b|\bset\s+(?:session\s+|local\s+)?seed\b|'seed'\s*(?:,|/\*|--)|(?:^|;)\s*load\s*'"
)
_MAY_SEED_OR_LOAD: Final = re.compile(rb"\b(?:seed|load)\b")
_DISCARDS: Final = re.compile(rb"(?:^|;)\s*discard\s+(?:all|sequences)\b")
_PREPARES: Final = re.compile(rb'\bprepare\s+"?([^\s"(\0]{1,63})')
READS_SEQUENCES: Final = re.compile(rb"currval|lastval", re.IGNORECASE)


class SqlHints:
    """The SQL hints of one session.

    Missing a name is safe: the session is then found to have an unknown setting, and is pinned.
    """

    def __init__(self) -> None:
        self.names: set[bytes] = set()
        """Names that may be custom settings, such as app.tenant."""
        self.guesses: set[bytes] = set()
        """Such names from bind parameters. Most are ordinary values, so they are kept only until the next
        capture.
        """
        self.names_are_parameters = False
        self.is_uncapturable = False
        """Whether the session has seeded its random number generator or loaded a library."""
        self.discards_sequences = False
        self.prepared: set[bytes] = set()
        """Names that may follow SQL's PREPARE. The caller clears them."""

    def read(self, text: bytes) -> None:
        text = text.lower()
        if b"seed" in text or b"load" in text:
            self.is_uncapturable |= _is_uncapturable(text)
        if b"set" in text:
            self.names_are_parameters |= b"set_config" in text and b"$1" in text
            if b"." in text:
                names = _DOTTED if _COMMENT_IN_SET.search(text) else _SET
                _add(self.names, names.findall(text.replace(b'"', b"")))
        if b"prepare" in text:
            _add(self.prepared, _PREPARES.findall(text))
        if b"discard" in text and _DISCARDS.search(bare_text(text)):
            self.discards_sequences = True

    def read_parameters(self, bind: bytes) -> None:
        if b"." in bind and len(self.guesses) < _NAMES_MAX:
            # The last byte of a value's length may look like a letter, but no usual name is that long.
            _add(self.guesses, _DOTTED.findall(bind.lower()))


def _is_uncapturable(text: bytes) -> bool:
    """Search both the raw and the stripped text, because the body of a DO block is a string."""
    return bool(_SEEDS.search(text) or (_MAY_SEED_OR_LOAD.search(text) and _SEEDS.search(bare_text(text))))


def _add(names: set[bytes], found: list[bytes]) -> None:
    names.update(found[: max(0, _NAMES_MAX - len(names))])
