"""Downloads an engine in the background when its first instance is placed on this machine."""

import subprocess
import sys

from cluster.engine import EngineName
from db_instance.engines import programs


class EngineFetches:
    """The running downloads of engines."""

    def __init__(self) -> None:
        self._running: dict[EngineName, subprocess.Popen[bytes]] = {}

    def is_downloading(self, engine: EngineName) -> bool:
        """Is the engine being downloaded? Starts a download if it is missing.

        After a failed download this returns False once, so that the instance starts and reports what is
        missing.
        """
        if (fetch := self._running.get(engine)) is not None:
            if fetch.poll() is not None:
                del self._running[engine]
        elif not (package := programs.PACKAGES[engine]).is_in(package.installed):
            words = [sys.executable, "-P", programs.__file__, "--engine", engine, str(package.installed)]
            self._running[engine] = subprocess.Popen(words, stdin=subprocess.DEVNULL)
        return engine in self._running

    def close(self) -> None:
        for fetch in self._running.values():
            fetch.kill()  # the next fetch cleans up
            fetch.wait()
