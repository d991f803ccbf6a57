"""Keeps the values of the user's settings off an engine's command line, which every local user can read.

Such an argument travels in the environment, and the admission library puts it in the place of its placeholder
(native/preload/arguments.c). A configuration file would not do, because ALTER SYSTEM overrides every file.
An engine that has not loaded the library rejects the placeholder, so it never runs without a setting.
"""

import os
import subprocess
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from native import admission_library

PLACEHOLDER: Final = "@SIXFOLD_ARGUMENT_"


class Arguments(NamedTuple):
    """The words of a command line, and the environment variables that its placeholders name."""

    words: list[str]
    variables: Mapping[str, str]


def with_placeholders(words: Sequence[str], private: Collection[str]) -> Arguments:
    """Replace the private words. Without the library they stay, because every user can then log in and ask."""
    hidden = {at: word for at, word in enumerate(words) if word in private and admission_library()}
    return Arguments(
        [f"{PLACEHOLDER}{at}" if at in hidden else word for at, word in enumerate(words)],
        {f"{PLACEHOLDER[1:]}{at}": word for at, word in hidden.items()},
    )


def run_check(
    words: Sequence[str], private: Collection[str], timeout_s: float
) -> subprocess.CompletedProcess[str]:
    """Run a server's check of its settings, outside the sandbox."""
    arguments = with_placeholders(words, private)
    if arguments.variables:
        with open(admission_library(), "rb") as library:  # LD_PRELOAD cannot name a path with a space
            done = subprocess.run(
                arguments.words,
                env={**os.environ, **arguments.variables, "LD_PRELOAD": f"/proc/self/fd/{library.fileno()}"},
                pass_fds=[library.fileno()],
                capture_output=True,
                text=True,
                timeout=timeout_s,
            )
        if PLACEHOLDER not in done.stderr:  # else the loader ignores LD_PRELOAD for this program
            return done
    return subprocess.run(words, capture_output=True, text=True, timeout=timeout_s)
