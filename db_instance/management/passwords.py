"""Gives a running engine the passwords that `sixfold security rotate-passwords` has installed on this machine."""

from db_instance.config import InstanceConfig
from db_instance.engines.engine import Engine, EngineError
from runtime.clock import Clock, until_tick
from runtime.loops import ErrorLog
from runtime.password_file import read_password, read_replica_password
from runtime.tls.directory import RELOAD_S, confirm
from volume.errors import VolumeError


def current_passwords(config: InstanceConfig) -> tuple[str, str]:
    """Return the passwords of `sixfold` and of MySQL's replicas. The second is empty before the first rotation."""
    file = config.rotated_password_file or (config.password_file if config.keeps_password else None)
    if file is None or not (replica := read_replica_password(file)):
        return config.password, ""
    return read_password(file), replica


async def keep_passwords_set(engine: Engine, config: InstanceConfig, clock: Clock) -> None:
    """Set the passwords after each rotation, until cancelled. The volume may be older than the last one."""
    folder = config.tls.folder if config.tls else config.dir.parent
    errors, applied = ErrorLog("passwords.not_set", EngineError, VolumeError, OSError), ""
    while True:
        with errors:
            password, replica = current_passwords(config)
            if replica not in ("", applied):
                await engine.set_passwords(password, replica)
                applied = replica
            confirm(folder, config.id, applied)
        await clock.sleep(until_tick(RELOAD_S))
