"""What the metadata keeps about the machines of a cluster that listens beyond loopback."""

import re
from dataclasses import dataclass
from typing import Final

from launcher.plan import Wanted
from volume.database import EngineName

ZONE_NAMES: Final = ("az1", "az2", "az3")

CONTROL_PORT: Final = 10
"""Counted from the base port."""


def is_full_name(host: str) -> bool:
    """Is this a DNS name with a domain, such as db1.example.com? A machine may have one instead of an IP address."""
    return len(host) <= 253 and bool(re.fullmatch(r"([a-z0-9][a-z0-9-]{0,62}\.)+[a-z][a-z0-9-]{0,62}", host))


@dataclass(frozen=True, slots=True)
class Machine:
    name: str
    """Also the name in its certificate. No later machine gets it."""
    az: str
    host: str
    base_port: int
    runs_control: bool = False
    """It runs a control plane. It is not removed before that has ended, unless it is lost."""
    arrived: bool = True
    """False between its join and its first report. Until then nothing is placed on it."""
    leaving: bool = False
    removed: bool = False
    """Its certificate counts no more."""

    @property
    def stays(self) -> bool:
        """Processes may be placed on it."""
        return self.arrived and not (self.leaving or self.removed)

    def at(self, offset: int) -> str:
        """The address of the port that lies so far above the base port."""
        return self.at_port(self.base_port + offset)

    def at_port(self, port: int) -> str:
        return f"[{self.host}]:{port}" if ":" in self.host else f"{self.host}:{port}"


@dataclass(frozen=True, slots=True)
class JoinToken:
    digest: str
    """SHA-256 of its secret."""
    expires_s: float
    machine: str = ""
    """The machine that has used it, and has not reported yet."""


@dataclass(frozen=True, slots=True)
class Hold:
    """A process that must not run: an operator has killed or paused it, or it is stopped to move to another machine."""

    process: str
    wanted: Wanted


@dataclass(frozen=True, slots=True)
class SharedSettings:
    """Settings of proto/machines.proto."""

    name: str = ""
    segment_size: int = 0
    base_port: int = 0
    engine: EngineName = EngineName.POSTGRES
    engine_settings: tuple[str, ...] = ()
    locale: str = ""
    local_cache_mib: int | None = None
