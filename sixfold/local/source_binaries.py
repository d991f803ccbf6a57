"""Chooses the engine's binaries for a new deployment that is restored from a backup.

A backup does not name them, because a path from an object store must not decide which program runs on this
machine.
"""

import os
from dataclasses import replace
from pathlib import Path

from clients.deployment.access import connect
from clients.deployment.engines import bindir_of
from cluster.deployment_spec import DataDirectoryError
from cluster.engine import EngineName
from cluster.errors import CommandFailed
from runtime.data_directory import DataDirectory
from sixfold.display.output import console
from sixfold.local.settings import Settings
from sixfold.options import DEFAULT_DIR
from volume.errors import VolumeError


def with_source_binaries(settings: Settings, engine: EngineName, url: str) -> Settings:
    """Use the binaries of the default deployment if it writes the backup at `url`, unless the user has named others."""
    if settings.bindir(engine) is not None:
        return settings
    source = DataDirectory(Path(os.environ.get("SIXFOLD_DIR") or DEFAULT_DIR))
    try:
        if not (bindir := bindir_of(source, engine)) or url not in _backup_urls(source):
            return settings
    except (CommandFailed, DataDirectoryError, VolumeError, OSError):
        return settings  # the deployment is stopped, corrupt or another user's
    console.out(f"Using {engine.label} from {bindir}, as the deployment in {source.path} does.")
    return (
        replace(settings, mysql=bindir) if engine is EngineName.MYSQL else replace(settings, postgres=bindir)
    )


def _backup_urls(folder: DataDirectory) -> set[str]:
    with connect(folder.path) as client:
        return {client.status(each.volume.name).backup.url for each in client.clusters() if each.is_cluster}
