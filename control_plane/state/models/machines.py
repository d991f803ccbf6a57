"""The stored records of the machines of a deployment that listens beyond loopback. Pure."""

import re
from dataclasses import dataclass

from cluster.engine import EngineName
from cluster.processes import DesiredState


def is_full_name(host: str) -> bool:
    """Is this a fully qualified name, such as db1.example.com? A machine's host may be one."""
    return len(host) <= 253 and bool(re.fullmatch(r"([a-z0-9][a-z0-9-]{0,62}\.)+[a-z][a-z0-9-]{0,62}", host))


@dataclass(frozen=True, slots=True)
class Machine:
    """A machine of the deployment, including a removed one."""

    name: str
    """Also the name in its certificate. It is never reused."""
    az: str
    host: str
    base_port: int
    runs_control: bool = False
    """It runs a control plane. Unless it is lost, it is not removed before that control plane has stopped."""
    arrived: bool = True
    """False between its join and its first report. Until then nothing is placed on it."""
    leaving: bool = False
    removed: bool = False
    """Its certificate is no longer accepted."""
    version: str = ""
    """The version of Sixfold that it has reported last; empty if that is unknown."""
    no_reader: bool = False
    """Its arrival adds no instance to main."""

    @property
    def is_schedulable(self) -> bool:
        """Whether processes may be placed on the machine."""
        return self.arrived and not (self.leaving or self.removed)

    def at(self, offset: int) -> str:
        """Return the address at this offset from the base port."""
        return self.at_port(self.base_port + offset)

    def at_port(self, port: int) -> str:
        return f"[{self.host}]:{port}" if ":" in self.host else f"{self.host}:{port}"


@dataclass(frozen=True, slots=True)
class JoinToken:
    """The stored form of a token with which one machine may join."""

    digest: str
    """SHA-256 of its secret."""
    expires_s: float
    machine: str = ""
    """The machine that has used it, and has not reported yet."""


@dataclass(frozen=True, slots=True)
class ProcessOverride:
    """An override of a process's desired state: killed or frozen by an operator, or stopped for a move."""

    process: str
    wanted: DesiredState


@dataclass(frozen=True, slots=True)
class SharedSettings:
    """The settings that all machines share: `Settings` of proto/machines.proto."""

    name: str = ""
    segment_size: int = 0
    base_port: int = 0
    engine: EngineName = EngineName.POSTGRES
    engine_settings: tuple[str, ...] = ()
    locale: str = ""
    local_cache_mib: int | None = None
    read_zones: str = ""
