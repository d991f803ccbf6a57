"""The URL of `up --aws-fallback`, and the file in the API server's directory that stores it."""

import re
from pathlib import Path
from typing import Final

from runtime.network.addresses import PORT_MAX

FALLBACK_FILE: Final = "fallback"

_URL: Final = re.compile(
    r"https?://(?:\w[\w-]{0,62}(?:\.[\w-]{1,63})*|\[[\da-f:]+\])(?::(\d{1,5}))?", re.ASCII
)


def parse_fallback(text: str) -> str:
    """Return the URL as SCHEME://HOST[:PORT]. Raises ValueError, which does not quote a possible password."""
    found = _URL.fullmatch(text.strip().lower().removesuffix("/"))
    if found is None or not 0 < int(found[1] or 1) <= PORT_MAX:
        raise ValueError("the fallback must be a URL without a user or a path, such as http://127.0.0.1:5000")
    return found[0]


def read_fallback(path: Path) -> str:
    """Return the stored URL; empty if there is none. Raises OSError or ValueError."""
    try:
        return parse_fallback(path.read_text())
    except FileNotFoundError:
        return ""
    except ValueError as error:
        raise ValueError(f"{path} is corrupt: {error}") from None
