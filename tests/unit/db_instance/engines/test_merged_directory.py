"""A sandbox sees added files beside the installed ones, also beside those that are installed while it runs."""

import os

from db_instance.engines.engine_log import EngineLog
from db_instance.engines.lease_file import LeaseFile
from db_instance.engines.owner import engine_user
from db_instance.engines.process import EngineProcess
from db_instance.engines.watchdog import Launch
from runtime.clock import RealClock
from tests.harness.waiting import wait_until_async


async def test_files_are_merged_and_the_installation_is_unchanged(tmp_path):
    installed, added, root, log = (tmp_path / name for name in ("installed", "added", "root", "log"))
    for folder, names in ((installed, "ab"), (added, "bc"), (root, "")):
        folder.mkdir()
        folder.chmod(0o755)
        for name in names:
            (folder / name).write_text(f"{folder.name} ")
            (folder / name).chmod(0o644)
    lease = LeaseFile()
    lease.until_s = RealClock().monotonic() + 100
    script = f"cd {installed}; cat a b c; until [ -e d ] && ! [ -L a ]; do sleep 0.02; done"
    launch = Launch(
        ("/bin/sh", "-c", script),
        {"PATH": os.defpath},
        *engine_user(),
        "sixfold",
        {str(installed): str(installed)},
        str(root),
        lease.fd,
        -1,
        os.getpid(),
        added_files=(str(installed), str(added)),
    )
    process = await EngineProcess.start(launch, EngineLog(log))
    await wait_until_async(lambda: log.read_text().count(" ") >= 3)
    (installed / "a").rename(installed / "d")
    assert await process.ended == 0 and log.read_text() == "installed installed added "
    assert sorted(os.listdir(installed)) == ["b", "d"]
