"""The user that an engine runs as. Database servers refuse to run as root."""

import os
from typing import NamedTuple

from runtime.network.other_users import ROOT_ENGINE_USER


class Owner(NamedTuple):
    """A user id and a group id."""

    uid: int
    gid: int

    def of_file(self, uid: int, gid: int) -> tuple[int, int]:
        """Return the owner to report for a file of the volume, if the engine runs as this user.

        The file may come from a machine where Sixfold had another user. Under root, root's files stay root's.
        """
        return (uid, gid) if uid == 0 and os.geteuid() == 0 else self


def engine_user(of_files: Owner | None = None) -> Owner:
    """Return the user of this process, unless that is root. For root, return the owner of the volume's files, if any."""
    if os.geteuid() != 0:
        return Owner(os.geteuid(), os.getegid())
    return of_files or Owner(ROOT_ENGINE_USER, ROOT_ENGINE_USER)
