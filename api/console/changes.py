"""Runs `sixfold when` and `sixfold diff` for the console.

The commands run as child processes. They clean up after themselves even if this process is killed, and their work
does not delay other requests.
"""

import asyncio
import json
import os
import sys
from typing import Any, Final

from api.control_client import ControlClient
from api.errors import ApiError, invalid
from launcher.data_directory import DataDirectory
from runtime.system import linux

RUN_S_MAX: Final = 110
"""The page waits two minutes for a response."""

_SCHEMA_CHARACTERS_MAX: Final = 100_000

_running: Final = asyncio.Semaphore(2)


async def when(control: ControlClient, *, cluster: str, sql: str, time_s: float = 0) -> dict[str, Any]:
    """Find the commit since `time_s` that changed the query's answer. Without a time, search back from now."""
    since = [f"--since=@{time_s:.6f}"] if time_s else []
    return await _run(control, "when", cluster, *since, "-", stdin=sql)


async def diff(control: ControlClient, *, cluster: str, time_s: float, to_s: float = 0) -> dict[str, Any]:
    """Compare the cluster at `time_s` with its state at `to_s`, or now."""
    to = [f"--to=@{to_s:.6f}"] if to_s else []
    found = await _run(control, "diff", cluster, f"--at=@{time_s:.6f}", *to)
    if len(found["schema"]) > _SCHEMA_CHARACTERS_MAX:
        found["schema"] = f"{found['schema'][:_SCHEMA_CHARACTERS_MAX]}\n... `sixfold diff` prints the rest."
    return found


async def _run(
    control: ControlClient, name: str, cluster: str, *options: str, stdin: str = ""
) -> dict[str, Any]:
    data_dir = DataDirectory(control.folder.parent)
    if not data_dir.exists():
        raise invalid(f"This console has no data directory: run `sixfold {name}` instead.")
    if _running.locked():
        raise ApiError("Busy", "The console is already reading the history: try again in a moment.", 429)
    async with _running:
        await control.note(f"{name} cluster={cluster}")
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-P",
            "-m",
            "sixfold",
            name,
            "--json",
            f"--dir={data_dir.path}",
            f"--cluster={cluster}",
            *options,
            env={key: value for key, value in os.environ.items() if not key.startswith(("PG", "MYSQL_"))},
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            preexec_fn=linux.exit_with_parent,
        )
        try:
            async with asyncio.timeout(RUN_S_MAX):
                output, errors = await process.communicate(stdin.encode())
        except TimeoutError:
            raise invalid(f"Cancelled after {RUN_S_MAX} s. `sixfold {name}` has no such limit.") from None
        finally:
            if process.returncode is None:
                process.kill()
    notes = [
        line.removeprefix("sixfold: ")
        for line in errors.decode().splitlines()
        if line.startswith("sixfold: ")
    ]
    if process.returncode:
        raise invalid(notes[-1] if notes else f"`sixfold {name}` failed: run it in a terminal to see why.")
    return {**json.loads(output), "notes": notes}
