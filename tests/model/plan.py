"""What a seed stands for: a configuration and a sequence of steps, and their form on a command line.

A step names no cluster and no time. It draws them when it runs, from what exists then. So every part of a
sequence is a valid sequence, and a failing one can be shortened.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from random import Random
from typing import Final, Self

from cluster.engine import EngineName

_INTERRUPTED_SHARE: Final = 0.4
_SEEDS_PER_DEPLOYMENT: Final = 5
_FLAGS: Final = ("gateway", "encrypted", "reader", "single", "history", "machines")
_STEP: Final = re.compile(r"([a-z-]+)(?::(\d+))?(?:/([a-z-]+)@(?:(\d+(?:\.\d+)?)|([a-z]+)))?")


class Interrupt(StrEnum):
    """What happens in the middle of a step's command."""

    CTRL_C = "ctrl-c"
    KILL_COMMAND = "kill-command"
    KILL_CONTROL_PLANE = "kill-control-plane"
    KILL_ALL = "kill-all"
    KILL_WORKER = "kill-worker"


STORED_STEPS: Final = {
    "import-once": ("checking", "creating", "copying", "finishing"),
    "import-live": ("checking", "creating", "copying", "finishing"),
    "cut-over": ("checking", "comparing", "releasing"),
    "abandon": ("checking", "releasing"),
    "delete-import": ("checking", "releasing", "finishing"),
    "prepare": ("checking", "staging", "preparing", "switching", "starting"),
    "reset": ("checking", "staging", "preparing", "switching", "starting"),
    "follow": ("checking", "restoring", "replicating"),
}
"""The steps of the stored operation that each of these runs."""


@dataclass(frozen=True, slots=True)
class Configuration:
    """The options of the first deployment. Its text is a list such as `mysql,encrypted,reader`."""

    engine: EngineName
    gateway: bool = False
    encrypted: bool = False
    reader: bool = False
    single: bool = False
    """It keeps one copy. Restored deployments and secondary regions have six."""
    history: bool = False
    """The history profile: the steps are those of timed_operations.py."""
    machines: bool = False
    """It runs on three machines. Only the history profile can."""

    def __str__(self) -> str:
        return ",".join([self.engine, *(flag for flag in _FLAGS if getattr(self, flag))])

    @classmethod
    def parse(cls, text: str) -> Self:
        engine, *flags = text.split(",")
        if unknown := set(flags) - set(_FLAGS):
            raise ValueError(f"unknown options: {sorted(unknown)}")
        return cls(EngineName(engine), **dict.fromkeys(flags, True))


@dataclass(frozen=True, slots=True)
class Step:
    """One operation. Its text is `clone:17`, or `clone:17/ctrl-c@0.8` with an interrupt after 0.8 s.

    In `reset:17/kill-worker@staging`, the interrupt comes at that step of the stored operation.
    """

    operation: str
    seed: int = 0
    """Seeds the step's own choices."""
    interrupt: Interrupt | None = None
    after_s: float = 0.0
    at: str = ""

    def __str__(self) -> str:
        interrupt = f"/{self.interrupt}@{self.at or format(self.after_s, 'g')}" if self.interrupt else ""
        return f"{self.operation}:{self.seed}{interrupt}"

    @classmethod
    def parse(cls, text: str) -> Self:
        if (found := _STEP.fullmatch(text)) is None:
            raise ValueError(f"{text!r} is not a step")
        operation, seed, interrupt, after_s, at = found.groups()
        return cls(
            operation, int(seed or 0), interrupt and Interrupt(interrupt), float(after_s or 0), at or ""
        )


@dataclass(frozen=True, slots=True)
class Plan:
    """All that one run does."""

    configuration: Configuration
    steps: tuple[Step, ...]

    def command(self) -> str:
        steps = " ".join(map(str, self.steps))
        return f"python -m tests.model --configuration {self.configuration} --replay '{steps}'"


def draw(seed: int, length: int, weights: Mapping[str, float]) -> Plan:
    """Each seed leaves out some operations, so that the others meet more often."""
    rng = Random(seed)
    engine = rng.choice([EngineName.POSTGRES, EngineName.POSTGRES, EngineName.MYSQL])
    gateway, encrypted, reader = (rng.random() < 0.5 for _ in range(3))
    configuration = Configuration(engine, gateway, encrypted, reader, single=seed % 5 == 0)
    names = [
        name
        for name in weights
        if name == "write" or (rng.random() < 0.7 and (name != "change-key" or configuration.encrypted))
    ]
    steps = []
    for _ in range(length):
        (name,) = rng.choices(names, [weights[name] for name in names])
        step = Step(name, rng.randrange(100))
        if rng.random() < _INTERRUPTED_SHARE:
            step = Step(
                name, step.seed, rng.choice(list(Interrupt)[:-1]), round(10 ** rng.uniform(-2, 0.5), 2)
            )
            if name in STORED_STEPS and step.seed % 3:
                own = Random(f"{seed} {step}")
                step = Step(name, step.seed, own.choice(list(Interrupt)), at=own.choice(STORED_STEPS[name]))
        steps.append(step)
    return Plan(configuration, tuple(steps))


def draw_history(seed: int, length: int, weights: Mapping[str, float], engine: EngineName | None) -> Plan:
    """Neighbouring seeds have the same configuration, so that they can use one deployment."""
    group, rng = seed // _SEEDS_PER_DEPLOYMENT, Random(seed)
    configuration = Configuration(
        engine or list(EngineName)[group % 2],
        gateway=group % 3 == 1,
        encrypted=group % 4 == 2,
        reader=group % 6 in (1, 2),
        single=group % 6 in (3, 5),
        history=True,
    )
    steps = []
    for name in rng.choices(list(weights), list(weights.values()), k=length):
        step = Step(name, rng.randrange(100))
        if rng.random() < _INTERRUPTED_SHARE / 2:
            step = Step(name, step.seed, Interrupt.KILL_CONTROL_PLANE, round(10 ** rng.uniform(-2, 0), 2))
        steps.append(step)
    return Plan(configuration, tuple(steps))
