"""The machine of a measurement: its description, and whether it is idle."""

import os
import platform
import sys
import sysconfig
import time
from datetime import datetime
from pathlib import Path
from typing import Final

from bench.databases.sixfold_side import REPOSITORY
from bench.harness.commands import run
from bench.harness.errors import BenchFailed
from bench.harness.processes import machine_cpu_seconds
from native import has, missing

BUSY_CORES: Final = 0.2
BUSY_SAMPLE_S: Final = 1.5


def used_cores() -> float:
    """Measure the cores that other processes use now. The load average would still show work that has finished."""
    before = machine_cpu_seconds()
    time.sleep(BUSY_SAMPLE_S)
    return (machine_cpu_seconds() - before) / BUSY_SAMPLE_S


def check_idle(cores: float) -> None:
    if cores > BUSY_CORES:
        raise BenchFailed(
            f"the machine is busy: other processes use {cores:.2f} cores, and the limit is {BUSY_CORES}."
            " Stop them, or pass --allow-busy if the figures do not matter."
        )


def description(server: Path) -> str:
    """Describe the checkout and the machine as lines of a Markdown list. `server` is the engine's program."""
    gib = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / (1 << 30)
    machine = (
        f"{os.cpu_count()} cores ({_processor()}), {gib:.0f} GiB, {platform.system()} {platform.release()}"
    )
    engine = " ".join(run([server, "--version"]).removeprefix(f"{server.parent}/").split())
    return f"- Measured: {datetime.now().astimezone():%Y-%m-%d}, {revision()}\n- Machine: {machine}; {_python()}; {engine}\n"


def _python() -> str:
    """Describe the interpreter. One that was built without optimisations needs 15 to 20 % more CPU time."""
    # The build options of Debian's Python do not show its optimisations.
    of_debian = sys.base_prefix == "/usr" and Path("/etc/debian_version").exists()
    optimised = of_debian or "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")
    c = "with" if not missing() else "with only some of" if has() else "without"
    return f"Python {platform.python_version()} ({'' if optimised else 'not '}optimised), {c} the C functions"


def revision() -> str:
    """Describe the checkout's commit."""
    try:
        commit = run(["git", "rev-parse", "--short", "HEAD"], cwd=REPOSITORY).strip()
        # Results that another script has just written do not change the code.
        changes = run(
            ["git", "status", "--porcelain", "--untracked-files=no", "--", ":!*.md", ":!*.svg"],
            cwd=REPOSITORY,
        )
        return f"commit {commit}{' with uncommitted changes' if changes else ''}"
    except BenchFailed:
        return "not from a git checkout"


def _processor() -> str:
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        name, _, value = line.partition(":")
        if name.strip() == "model name":
            return value.strip()
    return platform.machine()
