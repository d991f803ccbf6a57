"""Checks that this instance could start a writer with the current settings, while the old writer still serves."""

import os
import shlex
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from db_instance.engines.engine import EngineError
from db_instance.engines.lease_file import LeaseFile
from db_instance.engines.owner import engine_user
from db_instance.engines.paths import DATA
from db_instance.engines.postgres.binaries import Binaries
from db_instance.engines.postgres.configuration.settings import WRITER, alters_ssl, implied
from db_instance.engines.postgres.sandbox import PostgresSandbox
from runtime.clock import RealClock

START_FILES: Final = ("PG_VERSION", "postgresql.conf", "postgresql.auto.conf", "global/pg_control")
"""The files that PostgreSQL reads before it opens the database."""

_TRIAL_S_MAX: Final = 10.0


async def try_start(
    binaries: Binaries, chosen: Mapping[str, str], files: Mapping[str, bytes], local: Path
) -> None:
    """Raise EngineError with PostgreSQL's reason if it would not start. `files` are the writer's START_FILES."""
    if set(files) != set(START_FILES):
        raise EngineError("the writer's settings are incomplete")
    with tempfile.TemporaryDirectory(prefix="trial-", dir=local) as folder:
        sandbox = _sandbox(Path(folder), binaries, files)
        altered = files["postgresql.auto.conf"].decode(errors="replace")
        # The reader on this machine may hold all huge pages.
        fixed = {**WRITER, **implied(chosen, altered), "huge_pages": "off"}
        if alters_ssl(altered):
            sandbox.folder.make_certificate()
        words, variables = sandbox.folder.write_settings((), 1, chosen, fixed)
        options = shlex.join(["-D", DATA, *words])
        # The first command loads the libraries. The second one allocates the shared memory.
        await sandbox.run(
            f"postgres -C shared_memory_size {options} >/dev/null && postgres --check {options}",
            variables=variables,
        )


def _sandbox(folder: Path, binaries: Binaries, files: Mapping[str, bytes]) -> PostgresSandbox:
    volume, owner = folder / "volume", engine_user()
    for name in ("global", "pg_notify", "pg_dynshmem"):
        (volume / "data" / name).mkdir(parents=True)
    for name in START_FILES:
        (volume / "data" / name).write_bytes(files[name])
    for path in (volume, *volume.rglob("*")):
        path.chmod(0o700)
        os.chown(path, *owner)
    lease = LeaseFile()
    lease.until_s = RealClock().monotonic() + _TRIAL_S_MAX
    return PostgresSandbox(binaries, volume, folder, owner, lease)
