"""The engines that an instance can run."""

from typing import Any

from cluster.engine import EngineName
from db_instance.engines.engine import EngineKind
from db_instance.engines.postgres.binaries import check_settings, data_version, find_binaries
from db_instance.engines.postgres.files.file_names import FILE_NAMES
from db_instance.engines.postgres.server import Postgres
from db_instance.engines.postgres.startup.trial_start import try_start


def kind_of(engine: EngineName) -> EngineKind[Any]:
    if engine is EngineName.POSTGRES:
        return EngineKind(
            engine.label, FILE_NAMES, find_binaries, check_settings, try_start, Postgres, None, data_version
        )
    # Imported only here, so that PostgreSQL clusters do not load MySQL's driver.
    from db_instance.engines.mysql import binaries, server
    from db_instance.engines.mysql.files import file_names
    from db_instance.engines.mysql.replication import group

    return EngineKind(
        engine.label,
        file_names.FILE_NAMES,
        binaries.find_binaries,
        binaries.check_settings,
        None,
        server.Mysql,
        group.MysqlMember,
        binaries.data_version,
    )
