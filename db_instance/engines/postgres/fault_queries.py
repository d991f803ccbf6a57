"""Aurora's fault injection queries: the SQL functions `aurora_inject_*`, and the instance's side of their calls.

A function writes one line to a named pipe: JSON in hex, with an id, its name and its arguments. It then polls a file
with the latest replies by id: "" for success, or else an error message. Databases keep the functions, so the instance
must go on accepting these requests.
"""

import asyncio
import json
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

from cluster.faults import DURATION_S_MAX, Fault, FaultKind
from cluster.settings.parameters import Sibling
from db_instance.engines.local_directory import LocalDirectory
from db_instance.engines.local_writes import write_in_thread
from db_instance.engines.owner import Owner
from db_instance.engines.paths import LOCAL
from db_instance.engines.postgres.aws_s3 import pipes
from db_instance.engines.postgres.configuration.admin import ADMIN_ROLE
from runtime.network.endpoint_network import published
from volume.errors import InvalidRequest, VolumeError

_PIPE: Final = "faults"
_REPLIES: Final = "fault-replies"
_REPLIES_KEPT: Final = 64
_CONGESTION_MS_MAX: Final = 100
_CRASH_SHOWN_S: Final = 10.0

_ARGUMENTS: Final = {
    "crash": "crash_type text",
    "replica_failure": "percentage_of_failure float8, time_interval int, replica_name text",
    "disk_failure": "percentage_of_failure float8, index int, is_disk bool, time_interval int",
    "disk_congestion": "percentage_of_failure float8, index int, is_disk bool, time_interval int,"
    " minimum float8, maximum float8",
}

_INJECT: Final = "'pg_catalog.sixfold_inject_fault(text, json)'::regprocedure"

_WRAPPERS: Final = "".join(
    f"""CREATE OR REPLACE FUNCTION pg_catalog.aurora_inject_{name}({arguments}) RETURNS text LANGUAGE sql AS $$
          SELECT pg_catalog.sixfold_inject_fault('{name}', pg_catalog.json_build_array(
            {", ".join(f"${number + 1}" for number in range(arguments.count(",") + 1))})) $$;"""
    for name, arguments in _ARGUMENTS.items()
)

FUNCTIONS: Final = " ".join(
    f"""
SET allow_system_table_mods = on;

CREATE OR REPLACE FUNCTION pg_catalog.sixfold_inject_fault(query text, arguments json) RETURNS text
  LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  id constant text := gen_random_uuid();
  request constant bytea := convert_to(json_build_array(id, query, arguments)::text, 'UTF8');
  reply text;
BEGIN
  IF length(request) > 1000 THEN
    RAISE invalid_parameter_value USING MESSAGE = 'the arguments are too long';
  END IF;
  EXECUTE format('COPY (SELECT %L) TO %L', encode(request, 'hex'), '{LOCAL}/run/{_PIPE}');
  FOR attempt IN 1..1500 LOOP
    PERFORM pg_sleep(0.02);
    reply := pg_read_file('{LOCAL}/{_REPLIES}', 0, 1000000, true)::json ->> id;
    IF reply = '' THEN RETURN ''; ELSIF reply IS NOT NULL THEN RAISE USING MESSAGE = reply; END IF;
  END LOOP;
  RAISE 'the instance has not answered: see sixfold status';
END $$;

{_WRAPPERS}

UPDATE pg_catalog.pg_proc SET proacl = NULL WHERE pronamespace = 'pg_catalog'::regnamespace
   AND proname ~ '^aurora_inject_' AND proacl IS NOT NULL;

UPDATE pg_catalog.pg_proc SET proacl = ARRAY[
    pg_catalog.makeaclitem(proowner, proowner, 'EXECUTE', false),
    pg_catalog.makeaclitem('{ADMIN_ROLE}'::regrole, proowner, 'EXECUTE', false)]
 WHERE oid = {_INJECT};

DELETE FROM pg_catalog.pg_init_privs WHERE classoid = 'pg_catalog.pg_proc'::regclass AND objoid = {_INJECT};
INSERT INTO pg_catalog.pg_init_privs SELECT oid, tableoid, 0, 'i', proacl FROM pg_catalog.pg_proc WHERE oid = {_INJECT}
""".split()
)
"""All statements on one line. Only ADMIN_ROLE may inject, and pg_dump leaves out a privilege that is in pg_init_privs."""


def fault_of(query: str, arguments: list[Any], own: str, siblings: tuple[Sibling, ...]) -> Fault | None:
    """Translate a call; None if it asks for no effect. Raises InvalidRequest."""
    match query, arguments:
        case "crash", [str(crash_type)]:
            if crash_type.lower() not in ("instance", "dispatcher", "node"):
                raise InvalidRequest("the crash type must be 'instance', 'dispatcher' or 'node'")
            return Fault(FaultKind.CRASH, _CRASH_SHOWN_S, (own,))
        case "replica_failure", [percent, int(seconds), str(name)]:
            # `server_id` of aurora_replica_status() is the host.
            at_host = tuple(it.name for it in siblings if name == published(it.host))
            readers = at_host or ((name,) if name else ())
            fault = Fault(FaultKind.STOP_REPLAY, seconds * _percent(percent) / 100, readers)
        case "disk_failure", [percent, int(index), bool(), int(seconds)]:
            _check_index(index)
            fault = Fault(FaultKind.BLOCKED_STORAGE, seconds, percent=_percent(percent))
        case "disk_congestion", [percent, int(index), bool(), int(seconds), least, most]:
            _check_index(index)
            if not (_is_number(least) and _is_number(most) and 0 <= least < most <= _CONGESTION_MS_MAX):
                raise InvalidRequest(
                    f"the delays must be from 0 to {_CONGESTION_MS_MAX} ms, and the maximum greater than the minimum"
                )
            fault = Fault(
                FaultKind.SLOW_STORAGE, seconds, (), least / 1000, (most - least) / 1000, _percent(percent)
            )
        case _:
            raise InvalidRequest("an argument is NULL, or the query is unknown")
    if not 0 <= seconds <= DURATION_S_MAX:
        raise InvalidRequest(f"the time interval must be from 0 to {DURATION_S_MAX} seconds")
    return fault if percent and seconds else None


def _is_number(value: object) -> bool:
    """PostgreSQL writes NaN and Infinity as strings."""
    return isinstance(value, int | float)


def _percent(value: Any) -> float:
    if not (_is_number(value) and 0 <= value <= 100):
        raise InvalidRequest("the percentage must be from 0 to 100")
    return float(value)


def _check_index(index: int) -> None:
    if index < 0:
        raise InvalidRequest("the index must not be negative")


class FaultQueries:
    """Answers the calls of one run of a server, one after the other."""

    def __init__(self, inject: Callable[[Fault], Awaitable[None]], kill: Callable[[], None]) -> None:
        self.own = ""
        self.siblings: tuple[Sibling, ...] = ()
        self._inject = inject
        self._kill = kill
        self._replies: dict[str, str] = {}

    def serve(self, folder: LocalDirectory, owner: Owner) -> asyncio.Task[None]:
        """Create the pipe, and answer until the task is cancelled."""
        listener = pipes.listen(folder.path / "run", owner, _PIPE)
        task = asyncio.create_task(self._answer_all(folder, listener))
        task.add_done_callback(lambda _: os.close(listener))
        return task

    async def _answer_all(self, folder: LocalDirectory, listener: int) -> None:
        async for line in pipes.lines(listener):
            with suppress(
                ValueError, TypeError, OverflowError, RecursionError, OSError
            ):  # the caller times out
                id, query, arguments = json.loads(bytes.fromhex(line.decode()))
                reply = await self._answer(query, arguments)
                self._replies = dict([*self._replies.items(), (str(id), reply)][-_REPLIES_KEPT:])
                await write_in_thread(lambda: folder.write(_REPLIES, json.dumps(self._replies).encode()))

    async def _answer(self, query: str, arguments: list[Any]) -> str:
        try:
            if fault := fault_of(query, arguments, self.own, self.siblings):
                await self._inject(fault)
        except VolumeError as error:
            return f"cannot inject the fault: {error}".encode("ascii", "backslashreplace").decode()
        if fault and fault.kind is FaultKind.CRASH:
            self._kill()
            await asyncio.Future()  # the caller must lose its connection, not get a reply
        return ""
