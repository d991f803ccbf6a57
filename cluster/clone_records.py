"""The key prefixes of the API records of `clone --prepare` and `reset`. The cluster's name follows each. Pure."""

from typing import Final

SCRIPT_PREFIX: Final = "sixfold:prepare/"
"""The script of a prepared clone, as a JSON string. Every reset must run it again."""

STAGING_PREFIX: Final = "sixfold:staging/"
"""Marks the temporary clone in which a script runs. That clone admits only administrators."""

SOURCE_PREFIX: Final = "sixfold:source/"
"""The number of a prepared clone's source. The origin of the clone's volume is only the staging clone."""
