"""Turns `hot_standby_feedback` on for new databases, so that VACUUM keeps the rows that readers' queries need.

A marker file records that, so copies and upgrades keep the default of their source, and older databases keep theirs.
"""

import shlex
from collections.abc import Mapping
from typing import Final

from db_instance.engines.data_directory import output_of
from db_instance.engines.engine import EngineEnvironment, EngineError

_MARKER: Final = "standby-feedback"

FEEDBACK: Final[Mapping[str, str]] = {
    "hot_standby_feedback": "on",
    # Even an idle reader holds back the removal of dead rows until its next message. The default is 10 s.
    "wal_receiver_status_interval": "1",
}


async def feedback_defaults(env: EngineEnvironment, *, is_secondary: bool) -> Mapping[str, str]:
    """Return the default settings. A secondary region sends no feedback: the primary's replication slot would keep the
    last one for as long as that region is unreachable."""
    is_empty = not await env.read("data/PG_VERSION")
    return FEEDBACK if not is_secondary and (is_empty or await env.read(_MARKER) is not None) else {}


async def record_feedback(env: EngineEnvironment) -> None:
    """Call this before the database is created."""
    if await output_of("sh", text=f": > {shlex.quote(str(env.volume / _MARKER))}") is None:
        raise EngineError(f"the file {_MARKER} cannot be written to the volume")
