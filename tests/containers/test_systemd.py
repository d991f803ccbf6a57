"""`sixfold machines service` under a real systemd, which boots in a container with its own network and a throwaway root."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.harness.tools import lacks
from tests.harness.waiting import becomes_true

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.skipif(
        os.geteuid() != 0 or lacks("systemd-nspawn"), reason="needs root and systemd-container"
    ),
]

DATA, ADDRESS = "/srv/my 100% $data", "10.77.0.1"
POSTGRES = (Path(sys.prefix) / "postgresql/bin").resolve()
# The root is an overlay of this machine's, without its units. Changes last from one boot to the next.
BOOT = """
mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root
exec systemd-nspawn -q -D root --private-network --register=no --keep-unit --link-journal=no \
    --resolv-conf=off --timezone=off --console=pipe --bind="$PWD/units":/etc/systemd/system --boot multi-user.target
"""


class Machine:
    def __init__(self, init):
        self.init = init

    def run(self, *command, user="root"):
        enter = ["nsenter", "--all", "--root", "--wd", "-t", self.init, "runuser", "-u", user, "--"]
        return subprocess.run([*enter, *command], capture_output=True, text=True)

    def must(self, *command, user="root"):
        done = self.run(*command, user=user)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout.strip()

    def sixfold(self, *arguments, user="dba"):
        return self.must(sys.executable, "-m", "sixfold", *arguments, "--dir", DATA, user=user)

    def until(self, name, wanted):
        """Wait for a property of the unit."""

        def holds():
            return wanted(self.run("systemctl", "show", "--value", "-P", name, "sixfold").stdout.strip())

        assert becomes_true(holds, 120, 0.3), self.run("journalctl", "-n", "40", "--no-pager").stdout

    def add_address(self):
        self.must("ip", "link", "add", "data", "type", "veth")
        self.must("ip", "address", "add", f"{ADDRESS}/24", "dev", "data")
        self.must("ip", "link", "set", "data", "up")


@contextmanager
def booted(folder):
    for name in ("upper", "work", "root", "units"):
        (folder / name).mkdir(exist_ok=True)
    with subprocess.Popen(
        ["unshare", "-m", "sh", "-ec", BOOT], cwd=folder, stdin=subprocess.DEVNULL
    ) as nspawn:
        try:
            children = Path(f"/proc/{nspawn.pid}/task/{nspawn.pid}/children")

            def is_up():
                init = children.read_text().split()
                return (
                    len(init) == 1
                    and Machine(init[0]).run("test", "-S", "/run/systemd/private").returncode == 0
                )

            assert becomes_true(is_up, 60, 0.3)
            machine = Machine(children.read_text().strip())
            machine.must("mknod", "-m", "666", "/dev/fuse", "c", "10", "229")
            yield machine
        finally:
            nspawn.send_signal(signal.SIGTERM)  # an orderly shutdown


def test_a_service_starts_at_boot_waits_for_its_address_and_never_creates_a_deployment(tmp_path):
    with booted(tmp_path) as machine:
        machine.add_address()
        machine.must("useradd", "--system", "--create-home", "dba")
        machine.must("install", "-d", "-o", "dba", DATA)
        machine.sixfold("doctor")
        machine.sixfold("up", "--detach", "--listen", ADDRESS, "--postgres", str(POSTGRES))
        machine.sixfold("sql", "CREATE TABLE notes AS SELECT 'before the reboot'")
        assert "runs outside the service" in machine.sixfold("machines", "service", "install", user="root")
        machine.sixfold("down")
        machine.must("systemctl", "start", "sixfold")  # returns once the database is ready
        assert "before the reboot" in machine.sixfold("sql", "TABLE notes")
        assert "valid until" in machine.sixfold("doctor")

    with booted(tmp_path) as machine:
        machine.until("NRestarts", lambda it: it not in ("", "0"))
        machine.add_address()
        machine.until("ActiveState", lambda it: it == "active")
        assert "before the reboot" in machine.sixfold("sql", "TABLE notes")

        crashed = machine.must("systemctl", "show", "--value", "-P", "MainPID", "sixfold")
        machine.must("systemctl", "kill", "--signal", "KILL", "sixfold")
        machine.until("MainPID", lambda it: it not in ("0", crashed))
        machine.until("ActiveState", lambda it: it == "active")
        assert "before the reboot" in machine.sixfold("sql", "TABLE notes")

        machine.must("systemctl", "stop", "sixfold")
        assert machine.must("systemctl", "show", "--value", "-P", "Result", "sixfold") == "success"
        machine.must("mount", "-t", "tmpfs", "-o", "mode=777", "empty", DATA)
        assert machine.run("systemctl", "start", "sixfold").returncode != 0
        assert machine.must("ls", "-A", DATA) == ""

        assert "The data is kept" in machine.sixfold("machines", "service", "remove", user="root")
        assert not list((tmp_path / "units").rglob("sixfold*"))
