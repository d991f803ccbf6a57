"""Shows the reports of the package `operations` to the user of a command."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from rich.console import Console
from rich.text import Text

from clients.reporting import Listener, Update
from cluster.operations import Channel
from sixfold.display.progress import ProgressLine
from sixfold.options import DEFAULT_DIR
from volume.ids import MAIN_VOLUME


class Terminal(Listener):
    """The listener that prints. Only results go to standard output."""

    def __init__(self, console: Console) -> None:
        self._console = console

    def line(self, channel: Channel, text: str) -> None:
        text = "".join(each if each.isprintable() or each in "\n\t" else "?" for each in text)
        if channel is Channel.RESULT:
            self._console.out(text)
        else:
            print(f"sixfold: {text}" if channel is Channel.NOTICE else text, file=sys.stderr)

    @contextmanager
    def activity(self, text: str) -> Iterator[Update]:
        with self._console.status(Text(text)) as spinner:
            yield lambda new: spinner.update(Text(new))

    @contextmanager
    def progress(self) -> Iterator[Update]:
        with ProgressLine() as line:
            yield line.show

    def hint_options(self, dir: Path, control: str | None, cluster: str | None) -> list[str]:
        """Name the data directory and the cluster, unless the environment implies them."""
        options = []
        if control is not None:
            options += ["--control", control]
        elif (
            os.environ.get("SIXFOLD_CONTROL")
            or dir.resolve() != Path(os.environ.get("SIXFOLD_DIR") or DEFAULT_DIR).resolve()
        ):
            options += ["--dir", str(dir.resolve())]
        if cluster is not None and cluster != (os.environ.get("SIXFOLD_CLUSTER") or MAIN_VOLUME):
            options += ["--cluster", cluster]
        return options
