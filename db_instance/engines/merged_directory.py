"""Adds files to a directory of an engine's installation, in the sandbox only. The installation may be read-only.

The engine sees a directory in memory, with copies of the added files and a symbolic link to each installed one.
An overlay file system would need a newer kernel without root, and would hide files that are installed later.
"""

import fcntl
import os
import signal
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from runtime.system import linux

_INSTALLED: Final = "/.installed"
_MERGED: Final = "/.merged"


class MergedDirectory(NamedTuple):
    """The directory `installed`, with the files of `added`, below the sandbox's `root`."""

    root: str
    installed: str
    added: str

    def mount(self) -> None:
        """An installed file takes precedence over an added one."""
        for name in (_INSTALLED, _MERGED):
            os.mkdir(self.root + name)
            os.chmod(self.root + name, 0o755)
        linux.bind(self.root + self.installed, self.root + _INSTALLED)
        self.refresh()
        for file in Path(self.added).iterdir():
            with suppress(FileExistsError), open(f"{self.root}{_MERGED}/{file.name}", "xb") as copy:
                copy.write(file.read_bytes())
                os.fchmod(copy.fileno(), 0o644)
        linux.bind(self.root + _MERGED, self.root + self.installed)

    def watch(self, number: signal.Signals) -> None:
        """Send this process a signal whenever a package is installed or removed. It must then call `refresh`."""
        with suppress(OSError):  # without dnotify in the kernel, such a change needs a restart
            folder = os.open(self.installed, os.O_RDONLY)
            fcntl.fcntl(folder, fcntl.F_SETSIG, number)
            fcntl.fcntl(folder, fcntl.F_NOTIFY, fcntl.DN_CREATE | fcntl.DN_DELETE | fcntl.DN_MULTISHOT)

    def refresh(self) -> None:
        """Make the links match the installed files. Before `mount`, this does nothing."""
        merged = self.root + _MERGED
        with suppress(OSError):
            linked = {each.name for each in os.scandir(merged) if each.is_symlink()}
            present = {each.name: each for each in os.scandir(self.installed)}
            for name in present.keys() - linked:
                with suppress(FileExistsError, FileNotFoundError):
                    target = (
                        os.readlink(present[name]) if present[name].is_symlink() else f"{_INSTALLED}/{name}"
                    )
                    os.symlink(target, f"{merged}/{name}")
            for name in linked - present.keys():
                os.unlink(f"{merged}/{name}")
