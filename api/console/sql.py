"""Runs a console user's SQL on a dedicated connection, with limits on time and rows."""

import asyncio
import time
from dataclasses import asdict
from typing import Any, Final

from api.console.identity import find_cluster
from api.console.sql_output import RUN_S_MAX, SqlOutput
from api.control_client import ControlClient
from api.errors import ApiError, invalid
from api.resume import resume
from cluster.engine import EngineName, Login
from proto import control_pb2 as pb
from proto.status_pb2 import ClusterStatus, Instance
from runtime.data_directory import DataDirectory
from runtime.password_file import read_password

RUNS_MAX: Final = 8

_RESUME_S_MAX: Final = 20.0
_POLL_S: Final = 0.2

_runs: Final = asyncio.Semaphore(RUNS_MAX)


async def run_sql(
    control: ControlClient, *, cluster: str, sql: str, instance: str = "", database: str = "", number: int = 0
) -> dict[str, Any]:
    """Run the user's script, with the user's settings."""
    return await run_script(control, cluster, sql, instance, database, is_own=False, number=number)


async def run_script(
    control: ControlClient,
    cluster: str,
    sql: str,
    instance: str,
    database: str,
    *,
    is_own: bool,
    number: int = 0,
) -> dict[str, Any]:
    """Run a script. With `is_own`, it runs in one of Sixfold's own sessions.

    A statement's error is part of the response, because earlier statements may have results.
    """
    if _runs.locked():
        message = f"The console is already running {RUNS_MAX} scripts: try again when one has finished."
        raise ApiError("Busy", message, 429)
    async with _runs:
        await _until_resumed(control, cluster, number, instance)
        status = (await control.ask(pb.StatusRequest(cluster=cluster, brief=True), pb.StatusReply)).status
        chosen = _instance(status, instance)
        login = Login(chosen.report.login.user, database or chosen.report.login.database)
        # A driver is slow to import, and a cluster needs only one.
        run = await asyncio.to_thread(_driver, status.engine)
        await control.note(f"sql cluster={cluster} instance={chosen.id} database={login.database}")
        output, began_s = SqlOutput(), time.monotonic()
        try:
            async with asyncio.timeout(RUN_S_MAX):
                await run(chosen.report.sql_address, login, _password(control), sql, output, is_own=is_own)
        except TimeoutError:
            output.break_off(f"No answer within {RUN_S_MAX} s. `sixfold sql` has no such limit.")
    return {
        "results": [asdict(each) for each in output.results],
        "notes": output.notes,
        "error": output.error,
        "outcome": output.outcome,
        "instance": chosen.id,
        "took_s": time.monotonic() - began_s,
    }


async def _until_resumed(control: ControlClient, cluster: str, number: int, instance: str) -> None:
    """Raises ApiError if the cluster or the instance is gone."""
    found = find_cluster(await control.describe(), cluster, number)
    if instance and all(each.name != instance for each in found.instance):
        raise invalid(f"{instance} no longer exists in {cluster}. Choose another instance.")
    if found.stopped or not found.capacity.HasField("min_acu") or found.capacity.min_acu:
        return
    await resume(control, cluster, "the console")  # this also resets the idle timer
    deadline_s = time.monotonic() + _RESUME_S_MAX
    while found.instance and time.monotonic() < deadline_s:
        if any(it.serves and (it.name == instance if instance else it.writes) for it in found.instance):
            return
        await asyncio.sleep(_POLL_S)
        found = find_cluster(await control.describe(), cluster, found.number)


def _password(control: ControlClient) -> str:
    """Return the superuser's password. A deployment on loopback has none."""
    folder = DataDirectory(control.folder.parent)
    return read_password(folder.password_file) if folder.exists() and folder.load().machine else ""


def _instance(status: ClusterStatus, name: str) -> Instance:
    for each in status.instances:
        if each.report.serves and (each.id == name if name else each.report.role == "writer"):
            return each
    raise invalid(f"{name or 'The writer'} is not responding. Try again in a moment.")


def _driver(engine: str) -> Any:
    if engine == EngineName.MYSQL:
        from api.console.sql_mysql import run_on_mysql

        return run_on_mysql
    from api.console.sql_postgres import run_on_postgres

    return run_on_postgres
