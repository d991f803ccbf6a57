"""The engine's directory on local disk: its socket, temporary files, and copies of the user's files.

The engine's user owns it and sees it as /sixfold/local.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from db_instance.engines.engine import EngineError
from db_instance.engines.local_writes import WRITE_LOCK
from db_instance.engines.owner import Owner
from db_instance.engines.paths import LOCAL
from runtime.files.user_files import UserFile
from volume.errors import InvalidRequest


class LocalDirectory:
    """The engine's directory on local disk, which the engine's user owns."""

    def __init__(self, path: Path, owner: Owner) -> None:
        self.path = path
        self._owner = owner
        self.temporary = path / "tmp"
        for folder in (path, self._sockets, self.temporary):
            folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        # The directory may have been used with a volume that had another owner.
        for each in (path, *path.iterdir(), *self._sockets.iterdir()):
            os.chown(each, *owner, follow_symlinks=False)

    @property
    def _sockets(self) -> Path:
        return self.path / "run"

    @contextmanager
    def sockets(self) -> Iterator[str]:
        """Yield a short path to the socket directory. The full path may exceed the 107 bytes of a UNIX socket address."""
        folder = os.open(self._sockets, os.O_PATH | os.O_DIRECTORY)
        try:
            yield f"/proc/self/fd/{folder}"
        finally:
            os.close(folder)

    def copy(self, setting: str, file: str) -> str:
        """Copy the file that a setting names, and return the setting's new value.

        The engine's user may lack access to the file's own directory.
        """
        try:
            self.write(setting, b"".join(UserFile([Path(file).read_bytes()], "the file")))
        except OSError as error:
            raise EngineError(f"--set {setting}={file}: {error.strerror}") from None
        except InvalidRequest as error:
            raise EngineError(f"--set {setting}={file}: {error}") from None
        return f"{LOCAL}/{setting}"

    def write(self, name: str, content: bytes) -> Path:
        """Replace a file atomically, so that a running server sees either the old content or the new."""
        draft = self.path / "draft"
        with WRITE_LOCK:
            draft.unlink(missing_ok=True)
            draft.touch(mode=0o600)
            os.chown(draft, *self._owner)
            draft.write_bytes(content)
            return draft.replace(self.path / name)
