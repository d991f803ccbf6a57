"""How a client tells its user what happens. A command shows the reports, and a worker stores them."""

import shlex
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

from cluster.operations import Channel

Update = Callable[[str], None]


class Listener:
    """The receiver of a process's reports. This base class discards them."""

    def line(self, channel: Channel, text: str) -> None:
        """Take a line that stays."""

    def activity(self, text: str) -> AbstractContextManager[Update]:
        """Show what the block is doing until it exits. The yielded function replaces the text."""
        return nullcontext(lambda _: None)

    def progress(self) -> AbstractContextManager[Update]:
        """Like `activity`, for work that may take so long that a log should show it too."""
        return self.activity("")

    def hint_options(self, dir: Path, control: str | None, cluster: str | None) -> list[str]:
        """Return the words with which the user selects this deployment and cluster."""
        return []


_listener = Listener()


def listener() -> Listener:
    return _listener


def set_listener(new: Listener) -> None:
    global _listener
    _listener = new


def say(*lines: str) -> None:
    for each in lines:
        listener().line(Channel.RESULT, each)


def notice(line: str) -> None:
    listener().line(Channel.NOTICE, line)


def remark(line: str) -> None:
    listener().line(Channel.REMARK, line)


def activity(text: str) -> AbstractContextManager[Update]:
    return listener().activity(text)


def progress() -> AbstractContextManager[Update]:
    return listener().progress()


def command(*words: str, dir: Path, control: str | None = None, cluster: str | None = None) -> str:
    """Return a shell-quoted command for a message's advice. The first word may be two, as in "clusters delete"."""
    options = listener().hint_options(dir, control, cluster)
    return shlex.join(["sixfold", *words[0].split(), *options, *words[1:]])
