"""Compares the version of MySQL's data with that of its binaries.

A newer server upgrades the data at its start, and no older release series can open the data afterwards.
"""

from typing import Final

from cluster.engine import EngineUpgrade
from db_instance.engines.engine import EngineError
from db_instance.engines.mysql.binaries import HISTORY, INFO, MysqlBinaries, MysqlVersion, version_in
from db_instance.engines.mysql.files.data import MysqlData

_MARKER: Final = "upgrade"
"""A marker file. While an upgrade is unfinished, it has the target version and the snapshot's name."""

_ASSUMED: Final = MysqlVersion(8, 4, 0)
"""The version of data that does not tell, unless the binaries are older."""


async def data_version(data: MysqlData, binaries: MysqlBinaries) -> MysqlVersion:
    """Return the version of the data. Raises EngineError if the binaries are too old for it."""
    recorded = version_in(await data.read(HISTORY) or await data.read(INFO))
    version = recorded or min(_ASSUMED, binaries.version)
    if version.series > binaries.version.series:
        raise EngineError(
            f"the volume holds a database of MySQL {version}, and {binaries.folder} is version {binaries.version}."
            f" MySQL cannot downgrade its data: pass version {version} or newer with --mysql BINDIR"
        )
    return version


async def pending_upgrade(data: MysqlData, binaries: MysqlBinaries, *, is_copy: bool) -> EngineUpgrade | None:
    """Return the upgrade that the next start begins or resumes. A new copy needs no snapshot: its source has the
    old data."""
    if not await data.replica_password() or (old := await data_version(data, binaries)) >= binaries.version:
        return None
    target, _, snapshot = (await data.read_marker(_MARKER)).partition(" ")
    # Within a release series, such as 8.4, MySQL can also downgrade.
    is_one_way = old.series != binaries.version.series
    needs_snapshot = is_one_way and not is_copy and not target
    return EngineUpgrade(str(old), str(binaries.version), snapshot, needs_snapshot)


async def note_upgrade(data: MysqlData, upgrade: EngineUpgrade) -> None:
    """Record that the upgrade begins, so that the start after an interruption takes no snapshot of half-upgraded data."""
    await data.write_marker(_MARKER, f"{upgrade.to_version} {upgrade.snapshot}")


async def forget_upgrade(data: MysqlData) -> None:
    """Record that the upgrade is complete. Call this once a server has started."""
    if await data.read_marker(_MARKER):
        await data.run(f"for file in {HISTORY} {INFO}; do [ ! -e $file ] || sync $file || exit; done")
        await data.write_marker(_MARKER, "")
