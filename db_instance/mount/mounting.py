"""Mounts and unmounts a FUSE file system that this process serves.

Call `enter_own_namespace` first, while the process has one thread. Then only this process and its children see its
mounts, and the mounts disappear with them, however they exit. Only root and the owner of a user namespace may
mount.

The thread that answers the kernel must never access the directory that it serves, or it would deadlock.
"""

import errno
import grp
import os
import re
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from db_instance.mount.protocol import TRANSFER_BYTES_MAX
from runtime.files.closing import close_later
from runtime.system import linux

_DEVICE: Final = Path("/dev/fuse")
_TYPE: Final = "fuse.sixfold"

_DOCKER: Final = "in Docker: --device /dev/fuse --cap-add SYS_ADMIN --security-opt apparmor:unconfined"

_USER_NAMESPACE_SYSCTLS: Final = (
    ("kernel.apparmor_restrict_unprivileged_userns", "1", "0"),  # Ubuntu 24.04 and newer
    ("kernel.unprivileged_userns_clone", "0", "1"),  # Debian
    ("user.max_user_namespaces", "0", "15000"),
)
"""Each sysctl with the value that forbids user namespaces, and a value that allows them."""


class CannotMount(Exception):
    """The kernel refuses to mount. The message says what the user can do about it."""


def enter_own_namespace() -> None:
    """Enter a private mount namespace. The process must not have started a thread yet."""
    try:
        _unshare_mounts()
    except PermissionError:
        try:
            linux.map_own_user()
            _unshare_mounts()
        except OSError:
            pass  # `mount` will tell the user


def _unshare_mounts() -> None:
    linux.unshare(linux.NEW_MOUNTS)
    linux.follow_mounts_of_host()


def mount(folder: Path) -> int:
    """Mount a FUSE file system on the directory. Return the open device, through which the kernel sends its
    requests.

    This replaces a mount that a killed process has left there. Closing the device aborts the file system.
    """
    device = _open_device()
    # `default_permissions`: the kernel checks owners and modes. `allow_other`: the engine has a user of its own.
    owner = f"rootmode=40000,user_id={os.getuid()},group_id={os.getgid()}"
    options = f"fd={device},{owner},default_permissions,allow_other,max_read={TRANSFER_BYTES_MAX}"
    try:
        unmount(folder)
        folder.mkdir(parents=True, exist_ok=True)
        linux.mount(_TYPE, str(folder), options, linux.NO_SET_ID | linux.NO_DEVICES | linux.NO_ACCESS_TIMES)
    except OSError as error:
        os.close(device)
        raise CannotMount(_why_refused(error)) from None
    return device


def raise_read_ahead(folder: Path, size_bytes: int) -> None:
    """Raise the kernel's read-ahead for the mount, if that is allowed: only for root, and with a writable /sys.

    Call this after the answer to INIT, which can only lower the limit.
    """
    with suppress(OSError):
        path = os.fsencode(folder.parent.resolve() / folder.name)
        escaped = re.sub(rb"[ \t\n\\]", lambda found: b"\\%03o" % found[0][0], path)
        mounts = [line.split(b" ") for line in Path("/proc/self/mountinfo").read_bytes().split(b"\n")]
        if devices := [words[2] for words in mounts if words[4:5] == [escaped] and _TYPE.encode() in words]:
            Path("/sys/class/bdi", devices[-1].decode(), "read_ahead_kb").write_text(str(size_bytes // 1024))


def unmount(folder: Path) -> None:
    """Detach the mount from the directory, if there is one. Programs keep the files that they have open there.

    The kernel may send a last request, so the thread that answers must not call this.
    """
    try:
        linux.unmount(str(folder))
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.ENOENT):  # no mount, or no directory
            raise


def unmount_and_free_later(folder: Path) -> None:
    """Like `unmount`, but neither this call nor the exit of the mount's last program waits until its cache is freed."""
    with suppress(OSError):
        close_later(os.open(folder, os.O_PATH))
    unmount(folder)


def _why_refused(error: OSError) -> str:
    if not isinstance(error, PermissionError):
        return str(error.strerror)
    if os.getuid() == 0:
        return f"this container may not mount; {_DOCKER}"
    return why_no_user_namespace()


def why_no_user_namespace(sysctls: Path = Path("/proc/sys")) -> str:
    """Explain why an ordinary user cannot mount, and how to allow it."""
    for name, forbids, allows in _USER_NAMESPACE_SYSCTLS:
        with suppress(OSError):  # this kernel has no such sysctl
            if (sysctls / name.replace(".", "/")).read_text().strip() == forbids:
                profile = f" Or allow `userns` in an AppArmor profile for {os.path.realpath(sys.executable)}."
                return (
                    f"Cannot mount the volume: {name}={forbids} restricts the user namespaces that Sixfold needs"
                    f" without root. Run `sudo sysctl -w {name}={allows}`, and add that setting to a file in"
                    f" /etc/sysctl.d to keep it.{profile if 'apparmor' in name else ''}"
                )
    return "this system lets only root mount: run as root, or allow user namespaces"


def _open_device() -> int:
    try:
        return os.open(_DEVICE, os.O_RDWR | os.O_CLOEXEC | os.O_NONBLOCK)
    except OSError as error:
        raise CannotMount(_why_closed(error.errno)) from None


def _why_closed(number: int | None) -> str:
    if number == errno.EACCES:
        return _who_may_open()
    if number == errno.EPERM:
        return f"this container may not open {_DEVICE}; {_DOCKER}"
    return f"{_DEVICE} is missing: load the kernel's module (modprobe fuse), or {_DOCKER}"


def _who_may_open() -> str:
    about = _DEVICE.stat()
    if about.st_mode & 0o060 == 0o060:
        return (
            f"only root and the group {_group_name(about.st_gid)} may open {_DEVICE}: join it, or run as root"
        )
    return f"only root may open {_DEVICE}: run as root, or let everybody open it (chmod 666 {_DEVICE})"


def _group_name(gid: int) -> str:
    try:
        return grp.getgrgid(gid).gr_name
    except KeyError:
        return str(gid)
