"""Chooses the engine's binaries for each mounted volume, and downloads them if this machine lacks them.

The volume says what it needs: its data has a version, and a marker file lists what was chosen beyond the default.
So clones, snapshots, backups and earlier points in time all open with the right binaries.

That file can name only a version and packages from a fixed list, so a backup cannot choose what is installed.
"""

import asyncio
import json
import shlex
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple

from cluster.engines.software import (
    DEFAULT_SERIES,
    DEFAULT_SOFTWARE,
    LAST_SOFTWARE,
    Software,
    check_software,
    needed_by,
    series_of,
)
from db_instance.config import InstanceConfig
from db_instance.engines.data_directory import output_of
from db_instance.engines.engine import EngineError, EngineKind
from runtime.logs import get_logger
from runtime.programs import Package, package_of
from volume.errors import InvalidRequest
from volume.typed_json import MALFORMED, as_json, typed

events = get_logger("instance")

MARKER: Final = "software"
"""The marker file beside the data directory: a `Software` as JSON. Without it, the volume needs the default."""

Read = Callable[[str], Awaitable[bytes | None]]
OnWait = Callable[[str], None]
"""Called with the description of a package, before the caller waits for its download."""


class Installation(NamedTuple):
    """Binaries on this machine, and the choice that they fulfil."""

    software: Software
    programs: Any
    """The result of `EngineKind.find_programs`."""


class Installations:
    """The engine binaries that one instance uses."""

    def __init__(self, config: InstanceConfig, kind: EngineKind[Any]) -> None:
        self.requested = DEFAULT_SOFTWARE
        """What the latest assignment asks for."""
        self.current: Installation | None = None
        """The binaries of the engine's most recent run."""
        self._config = config
        self._engine = config.engine
        self._kind = kind
        self._found: dict[Path | None, Any] = {}
        self._checked: set[Path | None] = set()
        self._downloads: dict[Package, asyncio.Task[None]] = {}
        default = package_of(config.engine)
        if config.bindir or kind.data_version is None or default.is_in(default.installed):
            self._found[config.bindir] = kind.find_programs(config.bindir)

    async def choose(self, read: Read, on_wait: OnWait) -> Installation:
        """Return the binaries for the volume whose files `read` returns. Raises EngineError."""
        software = DEFAULT_SOFTWARE
        if self._kind.data_version is not None:
            data_version = await self._kind.data_version(read)
            software = needed_by(self._engine, data_version, await self.recorded(read), self.requested)
            if data_version and not (software.version or self._config.bindir):
                series = series_of(self._engine, data_version)
                software = software if series == self._default_series else replace(software, version=series)
        return Installation(software, await self.programs(software, on_wait))

    async def recorded(self, read: Read) -> Software:
        """Return the content of the volume's marker. Raises EngineError."""
        try:
            software: Software = typed(Software, json.loads(await read(MARKER) or "{}"))
            check_software(self._engine, software)
        except (*MALFORMED, InvalidRequest) as error:
            raise EngineError(
                f"the volume's file `{MARKER}` is corrupt, or from a later release of Sixfold: {error}"
            ) from error
        return software

    async def programs(self, software: Software, on_wait: OnWait = lambda _: None) -> Any:
        """Return these binaries, once they are installed and have accepted --set. Raises EngineError.

        A download continues if the caller is cancelled.
        """
        folder, package = self._config.bindir, package_of(self._engine, software.version, software.extensions)
        if not self._is_own(software):
            if not package.is_in(package.installed):
                on_wait(package.label)
                await self._download(package)
            folder = None if software == DEFAULT_SOFTWARE else package.installed / "bin"
        if folder not in self._found or (self._config.settings and folder not in self._checked):
            await asyncio.to_thread(self._find_and_check, folder)
        return self._found[folder]

    def _find_and_check(self, folder: Path | None) -> None:
        if folder not in self._found:
            self._found[folder] = self._kind.find_programs(folder)
        self._kind.check_settings(self._found[folder], self._config.settings)
        self._checked.add(folder)

    async def fetch(self, software: Software) -> Any:
        """Like `programs`, for a request. Without a version, it asks for more extensions for the current binaries."""
        if not software.version and self.current is not None:
            chosen, series = self.current.software, series_of(self._engine, self.current.programs.release)
            if self._is_own(chosen) and software.extensions:
                raise EngineError(
                    f"it runs your own binaries in {self._config.bindir}: install the extension there"
                )
            software = Software(
                chosen.version or series, tuple(sorted({*chosen.extensions, *software.extensions}))
            )
        return await self.programs(software)

    def use(self, installation: Installation) -> None:
        """Make these the current binaries."""
        if self._kind.data_version is not None and installation != self.current:
            with suppress(OSError):  # the file is only a hint
                (self._config.dir / LAST_SOFTWARE).write_bytes(as_json(installation.software))
        self.current = installation

    def check_settings(self, settings: Mapping[str, str]) -> None:
        """Raise EngineError if the current binaries refuse these settings."""
        assert self.current is not None
        self._kind.check_settings(self.current.programs, settings)

    @property
    def _default_series(self) -> str:
        """The series of the user's own binaries, or of the default ones, which may be the distribution's."""
        found = self._found.get(self._config.bindir)
        return series_of(self._engine, found.release) if found else DEFAULT_SERIES[self._engine]

    def _is_own(self, software: Software) -> bool:
        """Return True if the user's own binaries apply, or if the engine has no packages."""
        fits = series_of(self._engine, software.version) in ("", self._default_series)
        return self._kind.data_version is None or (self._config.bindir is not None and fits)

    async def _download(self, package: Package) -> None:
        if package not in self._downloads:
            self._downloads[package] = asyncio.create_task(_run_download(package))
        download = self._downloads[package]
        await asyncio.wait([download])
        self._downloads.pop(package, None)
        download.result()


async def _run_download(package: Package) -> None:
    events.info("engine.downloading", package=package.label, folder=str(package.installed))
    process = await asyncio.create_subprocess_exec(
        *package.fetch_command(), stdin=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE
    )
    try:
        _, printed = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()  # the next download cleans up
    if process.returncode != 0:
        reason = printed.decode(errors="replace").strip().rpartition("\n")[2]
        raise EngineError(f"{package.label} is not installed in {package.installed}: {reason}")


async def record(volume: Path, software: Software) -> None:
    """Write the marker on the volume that is mounted at this path. Raises EngineError."""
    text = shlex.quote(as_json(software).decode())
    write = f"printf '%s\\n' {text} > note && sync note && mv note {MARKER} && sync ."
    if await output_of("sh", text=f"cd {shlex.quote(str(volume))} && {write}") is None:
        raise EngineError(f"the files in {volume} cannot be changed")
