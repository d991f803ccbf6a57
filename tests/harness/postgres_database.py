"""The address of a PostgreSQL database, and PostgreSQL's own client programs."""

import os
import subprocess
from dataclasses import dataclass, replace
from typing import Final

from runtime.programs import POSTGRES

_TIMEOUT_S: Final = 60


@dataclass(frozen=True, slots=True)
class Database:
    """One PostgreSQL database that client programs run against."""

    host: str
    port: int
    user: str = "sixfold"
    name: str = "main"

    @property
    def conninfo(self) -> str:
        return f"host={self.host} port={self.port} user={self.user} dbname={self.name}"

    def url(self, scheme: str) -> str:
        return f"{scheme}://{self.user}@{self.host}:{self.port}/{self.name}"

    def named(self, name: str) -> "Database":
        return replace(self, name=name)

    def run(self, program: str, *arguments: str, stdin: str = "") -> str:
        """What the program prints. Fails if it fails, or warns."""
        connection = {
            "PGHOST": self.host,
            "PGPORT": str(self.port),
            "PGUSER": self.user,
            "PGDATABASE": self.name,
        }
        done = subprocess.run(
            [POSTGRES.installed / "bin" / program, *arguments],
            env=os.environ | connection,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=_TIMEOUT_S,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def psql(self, script: str) -> str:
        """Rows as `a|b`, without headers; the first error ends the script."""
        return self.run("psql", "-X", "-A", "-t", "-q", "-v", "ON_ERROR_STOP=1", stdin=script)
