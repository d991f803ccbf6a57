"""Records on the volume that its database was created with Aurora's defaults.

So every clone, restored cluster and secondary region has the defaults of its source, whatever was requested for it.
"""

import shlex
from typing import Final

from db_instance.engines.data_directory import output_of
from db_instance.engines.engine import EngineEnvironment, EngineError

_MARKER: Final = "aurora-defaults"


class AuroraDefaults:
    """Whether the volume's database has Aurora's default settings, roles and functions."""

    def __init__(self, env: EngineEnvironment) -> None:
        self.are_on = False
        self._env = env

    async def load(self, *, is_empty: bool, requested: bool) -> None:
        """Read the marker. The request counts only for an empty volume."""
        self.are_on = (is_empty and requested) or await self._env.read(_MARKER) is not None

    async def record(self) -> None:
        """Write the marker, if the defaults are on. Call this before the database is created."""
        script = f"cd {shlex.quote(str(self._env.volume))} && : > {_MARKER}"
        if self.are_on and await output_of("sh", text=script) is None:
            raise EngineError(f"the file {_MARKER} cannot be written to the volume")
