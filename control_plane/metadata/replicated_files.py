"""Replicates through etcd the small files of the control plane's directory that the next leader needs.

Each change of the metadata includes them, so an object store's access key is replicated no later than the
backup that needs it.
"""

from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from control_plane.state.state import State
from runtime.objects.keyring import KEYS_FILE
from runtime.objects.opening import write_privately

REPLICATED_FILES: Final = (f"backup/{KEYS_FILE}", f"restore/{KEYS_FILE}")


class ReplicatedFiles:
    """Synchronizes the keyring files with their copies in the metadata."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._is_current = False

    def replicate(self, state: State) -> State:
        """Add the files to a state before it is stored.

        The first state comes from the previous leader, and its files replace ours.
        """
        if state.etcd.in_etcd and not self._is_current:
            self._unpack(dict(state.etcd.files))
        self._is_current = True
        if not state.etcd.in_etcd or (files := self._read()) == state.etcd.files:
            return state
        return replace(state, etcd=replace(state.etcd, files=files))

    def _read(self) -> tuple[tuple[str, bytes], ...]:
        files = []
        for name in REPLICATED_FILES:
            with suppress(FileNotFoundError):
                files.append((name, (self._folder / name).read_bytes()))
        return tuple(files)

    def _unpack(self, files: dict[str, bytes]) -> None:
        for name in REPLICATED_FILES:
            if name in files:
                write_privately(self._folder / name, files[name])
            else:
                (self._folder / name).unlink(missing_ok=True)
