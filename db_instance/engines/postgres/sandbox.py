"""The sandbox of PostgreSQL's programs."""

import re
from pathlib import Path
from typing import Final

from db_instance.engines.lease_file import LeaseFile
from db_instance.engines.owner import Owner
from db_instance.engines.postgres.binaries import Binaries
from db_instance.engines.postgres.configuration.local_files import PostgresLocalDirectory
from db_instance.engines.sandbox import Sandbox


class PostgresSandbox(Sandbox):
    """Runs PostgreSQL's programs, and recognises their errors in the log."""

    name = "PostgreSQL"
    server = "postgres"
    # Messages about refused or disconnected clients are effects, not causes.
    errors = re.compile(
        r"(?:FATAL|PANIC|error): ++(?!the database system is|terminating |configuration file).*"
        r"|(?:invalid value for|unrecognized configuration) parameter.*"
        r"|\w+ process \(PID \d+\) was terminated.*"
    )

    def __init__(
        self, binaries: Binaries, volume: Path, local: Path, owner: Owner, lease: LeaseFile, device: int = -1
    ) -> None:
        self.binaries: Final = binaries
        self.folder: Final = PostgresLocalDirectory(local / "postgres", owner)
        self.failed_start: Final = local / "failed-start"
        """A marker file: the next start searches all WAL for dropped relations (recovery_files.py)."""
        super().__init__(binaries.folder, self.folder.path, volume, local, owner, lease, device)
