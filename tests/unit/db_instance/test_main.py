"""The process of an instance."""

import asyncio
import fcntl
from pathlib import Path

from db_instance.__main__ import serve
from db_instance.config import InstanceConfig
from runtime.files.engine_lock import ENGINE_LOCK
from runtime.rpc.local_users import OwnersOnly


async def test_an_instance_can_be_stopped_while_an_old_engine_is_still_exiting(tmp_path: Path) -> None:
    any_port, stopping = "127.0.0.1:0", asyncio.Event()
    config = InstanceConfig(
        "db1", "az1", tmp_path, any_port, any_port, any_port, any_port, "", "main", None, {}, 1 << 20, ""
    )
    with (tmp_path / ENGINE_LOCK).open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_SH)
        stopping.set()
        async with asyncio.timeout(10):
            assert await serve(config, OwnersOnly(any_port, tmp_path), stopping) == 0
