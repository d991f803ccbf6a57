"""The files that record an address conflict in a data directory (control_plane/machines/address_conflicts.py).

deployment.provisional   `up --listen` created the deployment in an empty directory, and a claim can stop it
conflict.txt             the host whose claim has stopped it; nothing starts while this file exists
foreign-hosts.txt        our control planes' hosts at which another deployment responded while none of ours did
"""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from runtime.data_directory import DataDirectory
from runtime.objects.opening import write_privately


class ConflictFiles:
    """Reads and writes these files for one data directory."""

    def __init__(self, folder: DataDirectory) -> None:
        self.conflict: Final = folder.path / "conflict.txt"
        self._provisional = folder.path / "deployment.provisional"
        self._foreign_hosts = folder.path / "foreign-hosts.txt"

    def mark_provisional(self) -> None:
        write_privately(self._provisional, b"")

    def is_provisional(self) -> bool:
        return self._provisional.exists()

    def mark_established(self) -> None:
        self._provisional.unlink(missing_ok=True)

    def record_conflict(self, host: str) -> None:
        """Record the claim.

        An operator who deletes the file keeps the deployment, so no later claim may stop it.
        """
        write_privately(self.conflict, f"{host}\n".encode())
        self.mark_established()

    def foreign_hosts(self) -> list[str]:
        return _words_in(self._foreign_hosts)

    def add_foreign_hosts(self, hosts: Iterable[str]) -> None:
        known = set(self.foreign_hosts())
        if added := set(hosts) - known:
            write_privately(self._foreign_hosts, "".join(f"{it}\n" for it in sorted(known | added)).encode())

    def clear_foreign_hosts(self) -> None:
        self._foreign_hosts.unlink(missing_ok=True)

    def claimant(self) -> str:
        """The host whose claim has stopped the deployment; empty if there is none."""
        return " ".join(_words_in(self.conflict)) or ("another machine" if self.conflict.exists() else "")


def _words_in(path: Path) -> list[str]:
    with suppress(FileNotFoundError):
        return path.read_text(errors="replace").split()
    return []
