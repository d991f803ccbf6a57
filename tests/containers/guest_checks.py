"""Runs as root at each boot of the guest of guest.py: checks the service and its cgroup, and then the reboot."""

import json
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

from tests.harness.waiting import wait_until

DATA: Final = Path("/srv/data")
PASSED: Final = "All checks have passed."
_CGROUP: Final = Path("/sys/fs/cgroup/system.slice/sixfold.service")
_REBOOTED: Final = Path("/var/rebooted")


def _run(*words: str) -> str:
    return subprocess.run(words, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def _psql(statement: str) -> list[str]:
    port = json.loads((DATA / "cluster.json").read_text())["base_port"]
    return [
        f"{sys.prefix}/postgresql/bin/psql",
        "-At",
        f"postgresql://sixfold@127.0.0.1:{port}/main",
        "-c",
        statement,
    ]


def _check_limits(acus: float) -> Path:
    """Wait for the limits of this capacity, and return the engine's cgroup. An ACU is a quarter of a core and 2 GiB."""
    engine = wait_until(lambda: next(_CGROUP.glob("sixfold-*-*"), None), "the engine's cgroup")
    wanted = [f"{round(acus * 25_000)} 100000\n", f"{round(acus * 2**31)}\n"]
    wait_until(
        lambda: [(engine / it).read_text() for it in ("cpu.max", "memory.high")] == wanted, "the limits"
    )
    servers = _run("pgrep", "-x", "postgres").split()
    assert set(servers) <= set((engine / "cgroup.procs").read_text().split())
    assert {engine.owner(), *_run("ps", "-o", "user=", *servers).split()} == {"dba"}
    print(f"{acus} ACUs: {len(servers)} processes of PostgreSQL are in {engine}, with the limits {wanted}.")
    return engine


def _check_throttling() -> None:
    """A busy query raises the capacity to its maximum, and then gets no more than a quarter of the core."""

    def counters() -> dict[str, int]:
        return {name: int(it) for name, it in map(str.split, (engine / "cpu.stat").read_text().splitlines())}

    subprocess.Popen(_psql("DO 'BEGIN LOOP END LOOP; END'"), stderr=subprocess.DEVNULL)
    engine = _check_limits(1)
    before = counters()
    wait_until(lambda: counters()["nr_throttled"] >= before["nr_throttled"] + 20, "throttling", interval_s=1)
    grown = {name: value - before[name] for name, value in counters().items()}
    print(f"cpu.stat has grown by {grown}.")
    assert grown["usage_usec"] / (grown["nr_periods"] * 100_000) < 0.3


def main() -> None:
    """The unit of this program starts when the service has reported that it is ready, or has failed."""
    assert _run("systemctl", "show", "-P", "ActiveState", "sixfold") == "active"
    print(f"The service is ready {time.monotonic():.0f} s after the boot.")
    if _REBOOTED.exists():
        assert _run(*_psql("TABLE notes")) == "before the reboot"
        print("The data has survived the reboot.")
        _check_limits(0.5)
        print(PASSED)
        _run("systemctl", "poweroff")
    else:
        _run(*_psql("CREATE TABLE notes AS SELECT 'before the reboot'"))
        _run(
            sys.executable,
            "-m",
            "sixfold",
            "clusters",
            "set",
            "--min-acu",
            "0.5",
            "--max-acu",
            "1",
            "--dir",
            str(DATA),
        )
        _check_limits(0.5)
        _check_throttling()
        _REBOOTED.touch()


if __name__ == "__main__":
    main()
