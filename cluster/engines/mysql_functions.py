"""The functions that a version of MySQL has removed. Pure.

MySQL upgrades a definition that calls one without an error. The table then cannot be opened, or even altered.
"""

import re
from typing import Final

_REMOVED: Final = {
    (8, 4): "WAIT_UNTIL_SQL_THREAD_AFTER_GTIDS",
    (9, 6): "MD5|SHA1?",
}


def removed_functions(definition: str, old: tuple[int, ...], new: tuple[int, ...]) -> list[str]:
    """Return the functions in this SQL that the old series has, and the new one lacks."""
    names = "|".join(each for series, each in _REMOVED.items() if old < series <= new)
    found = re.findall(rf"(?<![\w$.])({names})\s*\(", definition, re.I) if names else []
    return sorted({f"{each.upper()}()" for each in found})
