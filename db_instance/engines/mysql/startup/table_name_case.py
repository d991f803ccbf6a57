"""Stores `lower_case_table_names` with the volume.

MySQL fixes this setting when it creates a database, and refuses to start with another value. A marker file on the
volume has the value, so every copy starts, regardless of its own settings.
"""

import re
from contextlib import suppress
from typing import Final

from db_instance.engines.engine import AppliedParameters, EngineError, EngineKilled
from db_instance.engines.mysql.files.data import MysqlData
from db_instance.engines.mysql.process import Mysqld
from db_instance.engines.mysql.sessions import SqlError

SETTING: Final = "lower_case_table_names"
_MARKER: Final = "lower-case-table-names"
_MISMATCH: Final = re.compile(rf"Different {SETTING} settings .* data dictionary \('(\d)'\)")


class TableNameCase:
    """The volume's value of `lower_case_table_names`."""

    def __init__(self, data: MysqlData) -> None:
        self._data = data
        self._value = ""

    async def load(self) -> None:
        self._value = await self._data.read_marker(_MARKER)

    @property
    def settings(self) -> dict[str, str]:
        """The stored setting; empty for a new volume, and for one that an earlier release has written."""
        return {SETTING: self._value} if self._value else {}

    async def learn_from_start(self, server: Mysqld) -> None:
        """Wait until the server answers, and store the value if the volume lacks it. Raises EngineError."""
        try:
            await server.until_answers()
        except EngineError as error:
            if self._value or not (found := _MISMATCH.search(str(error))):
                raise
            await self._store(found[1])
            raise EngineKilled(f"MySQL restarts with the volume's {SETTING}={found[1]}") from error
        if not self._value:
            with suppress(SqlError):  # the next start asks again
                await self._store(str(await server.session.value(f"@@{SETTING}")))

    async def _store(self, value: str) -> None:
        await self._data.write_marker(_MARKER, value)
        self._value = value

    def reported(self, applied: AppliedParameters, wanted: str | None) -> AppliedParameters:
        """Add a warning if the user wants another value. No restart would apply it."""
        problems = [applied.problem]
        if self._value and wanted not in (None, self._value):
            problems.append(
                f"{SETTING}={wanted} is ignored: the database was created with {self._value}, and MySQL cannot"
                " change that. Remove the setting, or load a dump into a new cluster"
            )
        waiting = tuple(name for name in applied.needs_restart if name != SETTING)
        return applied._replace(needs_restart=waiting, problem="; ".join(filter(None, problems)))
