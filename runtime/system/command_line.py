"""Removes secrets from this process's command line, which every local user can read."""

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

_SETTINGS: Final = ("--set", "-c")
_SECRETS: Final = ("--access-key", "--master-key-command", "--old-key-command")


def hide_secret_arguments() -> None:
    """Make `ps` show `*` for the values of settings and keys. `sys.argv` keeps them."""
    given = sys.argv[1:]
    if (shown := masked(given)) == given:
        return
    from runtime.system.linux import show_command_line  # ctypes would slow the start of every command

    line = os.fsdecode(Path("/proc/self/cmdline").read_bytes())
    start, found, _ = line.rpartition("\0".join(["", *given]))
    if found:  # else a fork has replaced `sys.argv`
        show_command_line([*start.split("\0"), *shown])


def masked(words: Sequence[str]) -> list[str]:
    """Return the arguments with `*` for each secret. No word gets longer."""
    shown = []
    for before, word in zip(["", *words], words, strict=False):
        option, equals, value = word.partition("=")
        if before in (*_SETTINGS, *_SECRETS):
            shown.append(_masked_value(before, word))
        elif option in (*_SETTINGS, *_SECRETS):
            shown.append(option + equals + _masked_value(option, value))
        else:
            shown.append(word)
    return shown


def _masked_value(option: str, value: str) -> str:
    name, equals, secret = value.partition("=") if option in _SETTINGS else ("", "", value)
    return name + equals + ("*" if secret else "")
