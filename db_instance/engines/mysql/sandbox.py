"""The sandbox of MySQL's programs."""

import re
from typing import Final

from db_instance.engines.engine import EngineEnvironment
from db_instance.engines.local_directory import LocalDirectory
from db_instance.engines.mysql.binaries import MysqlBinaries
from db_instance.engines.sandbox import Sandbox


class MysqlSandbox(Sandbox):
    """Runs MySQL's programs, and recognises their errors in the log."""

    name = "MySQL"
    server = "mysqld"
    # The last lines of a failed start report only effects, not the cause.
    errors = re.compile(
        r"\[ERROR\] \[MY-\d+\] \[\w+\] (?!Aborting|Failed to initialize|Data Dictionary init|Plugin init|Do you already)(.*)"
    )

    def __init__(self, binaries: MysqlBinaries, env: EngineEnvironment) -> None:
        self.binaries: Final = binaries
        self.folder: Final = LocalDirectory(env.local / "mysql", env.owner)
        super().__init__(
            binaries.folder,
            self.folder.path,
            env.volume,
            env.local,
            env.owner,
            env.lease,
            env.device,
        )
