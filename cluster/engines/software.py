"""The engine versions and extension packages that Sixfold offers, and which of them a volume needs. Pure.

A series is a set of releases that share their data format: "17" for PostgreSQL, "8.4" for MySQL.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from cluster.engine import EngineName
from volume.errors import InvalidRequest

OFFERED: Final[Mapping[EngineName, tuple[str, ...]]] = {
    EngineName.POSTGRES: ("15", "16", "17", "18"),
    EngineName.MYSQL: ("8.0", "8.4", "9.6"),
}
"""The series that a new cluster may have, in ascending order."""

DEFAULT_SERIES: Final[Mapping[EngineName, str]] = {EngineName.POSTGRES: "17", EngineName.MYSQL: "8.4"}

WITHOUT_ICU_AND_LDAP: Final = ("15", "16")
"""conda-forge's builds of these series of PostgreSQL have no locales, and cannot check IAM tokens."""

ADDONS: Final = ("debian-extensions", "postgis")
"""The packages that can be added to PostgreSQL. No other name is ever installed, whatever a volume or
a backup says."""

LAST_SOFTWARE: Final = "software.json"
"""The file in an instance's directory with the `Software` of its last run. `sixfold up` checks settings against it."""

_VERSION: Final = re.compile(r"[0-9]{1,3}(\.[0-9]{1,3}){0,2}")


@dataclass(frozen=True, slots=True)
class Software:
    """A choice of an engine's binaries."""

    version: str = ""
    """A series ("16") or a release ("16.10"); empty for the default."""
    extensions: tuple[str, ...] = ()
    """Sorted names from ADDONS."""


DEFAULT_SOFTWARE: Final = Software()


class Download(NamedTuple):
    """The state of a download of binaries, on one machine or on all machines of a cluster."""

    done: bool = False
    problem: str = ""
    """Why the download has failed, or why the binaries refuse the settings of --set."""
    release: str = ""
    """Once it is done: the release of the binaries, such as "17.10"."""


def version_key(version: str) -> tuple[int, ...]:
    """Return a key that sorts versions. A series comes before its releases."""
    return tuple(int(part) for part in version.split(".") if part)


def series_of(engine: EngineName, version: str) -> str:
    return ".".join(version.split(".")[: 2 if engine is EngineName.MYSQL else 1])


def parse_version(engine: EngineName, text: str) -> str:
    """Return the offered series or the release that a user has named. MySQL "9" is the newest offered 9.x.

    Raises InvalidRequest.
    """
    version = ".".join(map(str, version_key(text))) if _VERSION.fullmatch(text) else ""
    for series in reversed(OFFERED[engine]):
        if series.partition(".")[0] == version:
            return series
        if version.rpartition(".")[0] == series or version == series:
            return version
    raise InvalidRequest(
        f"Sixfold does not offer {engine.label} {text[:40]!r}: choose {', '.join(OFFERED[engine])}"
    )


def check_software(engine: EngineName, software: Software) -> None:
    """Raise InvalidRequest unless this names packages of the engine."""
    if software.version and not _VERSION.fullmatch(software.version):
        raise InvalidRequest(f"{software.version[:40]!r} is not a version of {engine.label}")
    for name in software.extensions:
        if name not in ADDONS or engine is not EngineName.POSTGRES:
            raise InvalidRequest(f"this release of Sixfold has no package {name[:40]!r} for {engine.label}")


def needed_by(
    engine: EngineName, data_version: str | None, recorded: Software, requested: Software
) -> Software:
    """Return the software for a volume. The version stays empty as long as nobody has chosen anything.

    `data_version` is None for an empty volume, and empty if the data does not tell. `recorded` is the volume's
    marker. `requested` chooses the series only for an empty volume, so a request never causes a major upgrade.
    """
    extensions = tuple(sorted({*recorded.extensions, *requested.extensions}))
    if data_version is None:
        return Software(recorded.version or requested.version, extensions)
    series, of_marker = series_of(engine, data_version), series_of(engine, recorded.version)
    if engine is EngineName.MYSQL:  # a newer server upgrades the data when it starts
        series = max(series, of_marker, key=version_key)
    versions = [it for it in (recorded.version, requested.version) if it and series_of(engine, it) == series]
    is_chosen = recorded.version or extensions
    return Software(max(versions, key=version_key, default=series if is_chosen else ""), extensions)
