"""`python -m tests.containers.guest`: boots Debian in QEMU, where guest_checks.py tests the systemd service.

The guest is emulated in software, and has no network. Its clock counts instructions, so that Sixfold's time
limits hold however slow the emulation is. Needs root on Debian with Debian's Python, debootstrap and qemu-system-x86.
"""

import os
import platform
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from db_instance.engines.owner import engine_user
from sixfold.temporary.folders import reserved_ports
from tests.containers.guest_checks import DATA, PASSED

_ROOT: Final = Path(__file__).parents[2]
_DEBIAN: Final = _ROOT / "build" / "guest" / "debian"
"""It is downloaded once."""
_PACKAGES: Final = "systemd-sysv,udev,kmod,python3,procps,linux-image-cloud-amd64"
_RUN_S_MAX: Final = 3600
_UNIT: Final = f"""\
[Unit]
After=sixfold.service
SuccessAction=reboot
FailureAction=poweroff

[Service]
WorkingDirectory={_ROOT}
ExecStart={sys.executable} -u -m tests.containers.guest_checks
StandardOutput=tty
TTYPath=/dev/ttyS0
"""


def _run(*words: object) -> None:
    subprocess.run([str(each) for each in words], check=True)


def _download() -> None:
    if not _DEBIAN.exists():
        suite, partial = (
            platform.freedesktop_os_release()["VERSION_CODENAME"],
            _DEBIAN.with_suffix(".partial"),
        )
        shutil.rmtree(partial, ignore_errors=True)
        partial.mkdir(parents=True)
        _run("debootstrap", "--variant=minbase", f"--include={_PACKAGES}", suite, partial)
        partial.rename(_DEBIAN)


def _create_deployment(folder: Path) -> None:
    """Create it here, which is much faster. This also compiles the bytecode that the guest needs."""
    sixfold = (sys.executable, "-m", "sixfold")
    with reserved_ports() as port:
        try:
            _run(*sixfold, "up", "--detach", "--dir", folder, "--base-port", port)
        finally:
            _run(*sixfold, "down", "--dir", folder)


def _build_image(work: Path) -> Path:
    """The image has this checkout, its Python environment and PostgreSQL at the same paths."""
    root, image = work / "root", work / "disk.img"
    _run("cp", "-a", _DEBIAN, root)
    _create_deployment(root / DATA.relative_to("/"))
    packages = {each.parent for each in _ROOT.glob("*/__init__.py")} | {_ROOT / "tests"}
    postgres = Path(sys.prefix, "postgresql").resolve()
    _run("env", "-C", "/", "cp", "-a", "--parents", *packages, sys.prefix, postgres, root)
    owner = engine_user()  # the files on the volume belong to this user
    _run("chroot", root, "groupadd", "--gid", owner.gid, "dba")
    _run("chroot", root, "useradd", "--uid", owner.uid, "--gid", owner.gid, "--create-home", "dba")
    _run("chroot", root, "chown", "-R", "dba:", DATA)
    with (root / "etc/systemd/system/sixfold.service").open("w") as unit:
        printing = (
            "chroot",
            root,
            sys.executable,
            "-m",
            "sixfold",
            "machines",
            "service",
            "print",
            "--dir",
            DATA,
        )
        subprocess.run(printing, stdout=unit, check=True)
    _run("chroot", root, "systemctl", "enable", "sixfold")
    (root / "etc/systemd/system/checks.service").write_text(_UNIT)
    _run("mke2fs", "-q", "-t", "ext4", "-d", root, image, "16G")
    shutil.rmtree(root)
    return image


def _boot(image: Path) -> bool:
    (kernel,), (initrd,) = _DEBIAN.glob("boot/vmlinuz-*"), _DEBIAN.glob("boot/initrd.img-*")
    options = (
        "root=/dev/vda rw quiet console=ttyS0 systemd.wants=checks.service systemd.mask=getty.target"
        " systemd.journald.forward_to_console=1"
        " mitigations=off norandmaps"  # both make the emulation faster
    )
    command = [
        "timeout",
        "--foreground",
        str(_RUN_S_MAX),
        "nice",
        "qemu-system-x86_64",
        "-nodefaults",
        "-accel",
        "tcg",
        "-icount",
        "shift=0",
        "-cpu",
        "Nehalem",
        "-smp",
        "1",
        "-m",
        "3G",
        "-nic",
        "none",
        "-display",
        "none",
        "-serial",
        "stdio",
        "-kernel",
        str(kernel),
        "-initrd",
        str(initrd),
        "-append",
        options,
        "-drive",
        f"file={image},format=raw,if=virtio,snapshot=on",
    ]
    has_passed = False
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as qemu:
        for line in qemu.stdout:
            print(line.decode(errors="replace").rstrip(), flush=True)
            has_passed |= PASSED.encode() in line
    return has_passed


def main() -> int:
    if (
        os.geteuid()
        or sys.base_prefix != "/usr"
        or not all(map(shutil.which, ("debootstrap", "qemu-system-x86_64")))
    ):
        sys.exit("guest: needs root, Debian's Python, and the packages debootstrap and qemu-system-x86")
    _download()
    with tempfile.TemporaryDirectory() as work:
        return int(not _boot(_build_image(Path(work))))


if __name__ == "__main__":
    sys.exit(main())
