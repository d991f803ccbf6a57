"""Rolls back the options of a failed `sixfold up`, so that a plain `up` works as it did before."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Final

from clients.deployment.access import connect
from cluster.deployment_spec import DeploymentSpec
from cluster.errors import CommandFailed
from proto.clusters_pb2 import DropReaderRequest
from runtime.data_directory import DataDirectory
from sixfold.local.api_files import changes_api_files, saved_api_files
from sixfold.local.dns import dns_address, with_dns
from sixfold.local.layout import moved, with_api
from sixfold.local.settings import Settings, changes
from sixfold.multi_writer import writers_of
from volume.errors import VolumeError
from volume.ids import MAIN_VOLUME

_NOT_SAVED: Final = "The new options were not saved."
_WRITERS_SAVED: Final = (
    "The new writers were kept, because a multi-writer cluster cannot shrink. No other option was saved."
)
_MYSQL_SAVED: Final = "Only --mysql was saved: the upgrade may have begun, and `sixfold up` continues it."
_ENGINE_SAVED: Final = (
    "The new database keeps its engine, binaries, locale and ports. No other option was saved."
)


class OptionRollback:
    """The state of a data directory before one start. `upgrades_mysql` means that the settings name newer
    binaries.
    """

    def __init__(self, folder: DataDirectory, settings: Settings, *, upgrades_mysql: bool = False) -> None:
        self.has_started = False
        """Whether processes have run with the new options, so that the metadata may depend on them."""
        self._folder = folder
        self._settings = settings
        self._upgrades_mysql = upgrades_mysql
        self._earlier = folder.load() if folder.exists() else None
        self._entries = {each.name for each in folder.path.glob("*")}
        self._api_files = saved_api_files(folder) if changes_api_files(folder, settings) else None
        self._is_unused = False

    @property
    def has_changes(self) -> bool:
        return self._earlier is None or self._api_files is not None or changes(self._earlier, self._settings)

    @contextmanager
    def on_failure(self) -> Iterator[None]:
        """Undo the options if the block raises. A CommandFailed also tells the user so."""
        try:
            yield
        except CommandFailed as error:
            if undone := self.undo():
                raise CommandFailed(f"{str(error).rstrip('.')}. {undone}") from error
            raise
        except (OSError, VolumeError):
            self.undo()
            raise

    def before_stop(self) -> None:
        """Do the part of the rollback that needs the control plane, if it still responds."""
        spec = self._folder.load()
        if spec.machine:
            return
        with suppress(VolumeError), connect(self._folder.path) as client:
            if self._earlier is None:
                has_served = any(each.served_at_s for each in client.writers(MAIN_VOLUME))
                self._is_unused = not has_served and self._entries.isdisjoint(spec.ids)
            elif self._settings.readers and not spec.is_group:
                for each in spec.instances_of(MAIN_VOLUME):
                    if each.id not in self._earlier.ids:
                        client.change(DropReaderRequest(name=each.id))

    def undo(self) -> str:
        """Roll back, and return a sentence for the user, or "" if there was nothing to undo."""
        folder, earlier = self._folder, self._earlier
        if not folder.exists() or not self.has_changes:
            return ""
        if earlier is None:
            return self._undo_first_start()
        if self._api_files is not None:
            self._api_files.restore(folder)
        is_group_refused = (self._settings.writers or 1) > 1 and not folder.load().is_group
        if not self.has_started or is_group_refused:
            folder.save(earlier)
            return _NOT_SAVED
        folder.change(lambda spec: self._reverted(spec, earlier))
        if writers_of(folder.load()) > writers_of(earlier):
            return _WRITERS_SAVED
        return _MYSQL_SAVED if self._upgrades_mysql else _NOT_SAVED

    def _undo_first_start(self) -> str:
        """Delete a database that this command has created and that no client has used. The logs stay."""
        folder, spec = self._folder, self._folder.load()
        if self.has_started and not self._is_unused:
            folder.change(
                lambda it: self._reverted(
                    it,
                    replace(
                        with_dns(spec, ""), settings=(), local_cache_mib=None, cache_dir="", read_zones=""
                    ),
                )
            )
            return _ENGINE_SAVED
        for id in set(spec.ids) - self._entries:
            for entry in folder.data_dir(id).glob("*"):
                if not entry.is_dir() or entry.is_symlink():
                    entry.unlink()
                elif entry.name != "log":
                    shutil.rmtree(entry)
        folder.spec_file.unlink()
        return "No deployment was created."

    def _reverted(self, spec: DeploymentSpec, earlier: DeploymentSpec) -> DeploymentSpec:
        """Revert only this command's options, because another machine may have changed the others
        meanwhile.
        """
        given, before = self._settings, spec
        if given.base_port and not spec.machine:
            spec = moved(spec, earlier.base_port)
        if given.api:
            spec = with_api(spec, with_api(earlier).process("api").address)
        if given.dns is not None:
            spec = with_dns(spec, dns_address(earlier))
        if given.engine_settings:
            # The newer MySQL may not know a setting that this command has removed or replaced.
            kept = (each for each in earlier.settings if each in spec.settings or not self._upgrades_mysql)
            spec = replace(spec, settings=tuple(kept))
        if given.local_cache_mib is not None:
            spec = replace(spec, local_cache_mib=earlier.local_cache_mib)
        if given.cache_dir is not None:
            spec = replace(spec, cache_dir=earlier.cache_dir)
        if given.read_zones is not None:
            spec = replace(spec, read_zones=earlier.read_zones)
        spec = replace(
            spec, postgres=earlier.postgres, mysql=spec.mysql if self._upgrades_mysql else earlier.mysql
        )
        is_same = spec.shared_options == before.shared_options
        return spec if is_same or not spec.machine else spec.with_machine(has_new_settings=True)
