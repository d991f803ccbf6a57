"""Where and on what a measurement was made: without it a figure says nothing."""

import os
import platform
import sys
import sysconfig
from datetime import datetime
from pathlib import Path

from bench.commands import run
from bench.errors import BenchFailed
from bench.sixfold_side import REPOSITORY


def description(server: Path) -> str:
    """Lines of a Markdown list. `server`: the engine's program."""
    gib = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / (1 << 30)
    return (
        f"- date: {datetime.now().astimezone():%Y-%m-%d %H:%M %Z}\n"
        f"- machine: {os.cpu_count()} cores ({_processor()}), {gib:.0f} GiB, {platform.system()} {platform.release()};"
        f" load average before: {os.getloadavg()[0]:.1f}\n"
        f"- Sixfold: {_revision()}, {_python()}\n"
        f"- {run([server, '--version']).strip().removeprefix(f'{server.parent}/')}\n"
    )


def _python() -> str:
    """An interpreter that was built without optimisations needs 15 to 20 % more processor time."""
    of_debian = (
        sys.base_prefix == "/usr" and Path("/etc/debian_version").exists()
    )  # its options do not say so
    optimised = of_debian or "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")
    c = "with" if any(REPOSITORY.glob("[!.]*/*.so")) else "without"
    return f"Python {platform.python_version()} ({'' if optimised else 'not '}optimised), {c} the C functions"


def _revision() -> str:
    try:
        return f"commit {run(['git', 'describe', '--always', '--dirty'], cwd=REPOSITORY).strip()}"
    except BenchFailed:
        return "not from a git checkout"


def _processor() -> str:
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        name, _, value = line.partition(":")
        if name.strip() == "model name":
            return value.strip()
    return platform.machine()
