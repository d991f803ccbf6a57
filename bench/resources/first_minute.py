"""Measures the time from an empty home directory to the first query, and the memory of the idle deployment.

Each method installs the last commit, with empty caches. Python, git, make and uv are installed before the clock
starts.
"""

import argparse
import shlex
import shutil
import sys
import tempfile
import time
from pathlib import Path

from bench.databases.side import PROGRAMS
from bench.databases.sixfold_side import BASE_PORT, REPOSITORY, sixfold_side
from bench.harness.commands import catch_interrupts, run, work_folder
from bench.harness.errors import BenchFailed
from bench.harness.machine import description
from bench.harness.processes import memory_bytes


def _uv(work: Path) -> str:
    if found := shutil.which("uv"):
        return found
    run([sys.executable, "-m", "pip", "install", "--target", work / "tools", "uv"])
    return str(work / "tools/bin/uv")


def _measure(home: Path, port: int, commands: list[list[str]]) -> str:
    """Run commands that start a deployment and query it. Return two cells of the table: time and memory."""
    home.mkdir()
    places = {"HOME": ".", "XDG_DATA_HOME": "data", "XDG_CACHE_HOME": "cache", "SIXFOLD_DIR": "cluster"}
    places |= {"UV_TOOL_DIR": "tools", "UV_TOOL_BIN_DIR": "bin"}
    environment = ["env", "-u", "PYTHONPATH", *(f"{name}={home / place}" for name, place in places.items())]
    with sixfold_side(home / "cluster", port, shared_buffers="") as side:
        began_s = time.monotonic()
        run([*environment, "sh", "-ec", "\n".join(map(shlex.join, commands))], cwd=home)
        took_s = time.monotonic() - began_s
        time.sleep(20)  # idle nodes write their log to layers, and then return free memory
        return f"{took_s:.0f} s | {memory_bytes(side.pids()) / 2**20:.0f} MiB"


def _report(work: Path, port: int) -> None:
    with_uv = [
        [_uv(work), "tool", "install", "--python", sys.executable, f"git+{REPOSITORY.as_uri()}"],
        ["bin/sixfold", "up", "--detach", "--base-port", str(port)],
        ["bin/sixfold", "sql", "SELECT 1"],
    ]
    with_make = [
        ["git", "clone", str(REPOSITORY), "clone"],
        ["make", "-C", "clone", "up", "VENV=.venv", f"ARGS=--base-port {port}"],
        ["clone/.venv/bin/sixfold", "sql", "SELECT 1"],
    ]
    print(description(PROGRAMS / "postgres"))
    print("| way | readers | to the first query | idle memory (PSS) |\n|---|---|---|---|", flush=True)
    print(f"| `uv tool install`, `sixfold up` | 0 | {_measure(work / 'uv', port, with_uv)} |", flush=True)
    print(f"| `git clone`, `make up` | 1 | {_measure(work / 'make', port, with_make)} |")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.resources.first_minute", description=__doc__)
    parser.add_argument("--base-port", type=int, default=BASE_PORT)
    port = parser.parse_args().base_port
    catch_interrupts()
    try:
        with work_folder(Path(tempfile.gettempdir())) as work:
            _report(work, port)
    except BenchFailed as error:
        sys.exit(f"bench: {error}")
    except KeyboardInterrupt:
        sys.exit("bench: interrupted")


if __name__ == "__main__":
    main()
