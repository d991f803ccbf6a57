"""The error messages for a user who cannot mount."""

import errno
from pathlib import Path

import pytest

from db_instance.mount import mounting


def test_a_missing_device(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(mounting, "_DEVICE", tmp_path / "fuse")
    with pytest.raises(mounting.CannotMount, match=r"missing.*modprobe fuse.*--device /dev/fuse"):
        mounting.mount(tmp_path)


@pytest.mark.parametrize(
    ("why", "mode", "number", "advice"),
    [
        ("only root may", 0o600, errno.EACCES, "run as root, or let everybody open it"),
        ("a group may", 0o660, errno.EACCES, "the group .*: join it"),
        ("the container forbids it", 0o666, errno.EPERM, "--device /dev/fuse --cap-add SYS_ADMIN"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_device_without_permission(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, why: str, mode: int, number: int, advice: str
) -> None:
    device = tmp_path / "fuse"
    device.touch()
    device.chmod(mode)

    def refuse(*_: object) -> int:
        raise OSError(number, "refused")

    monkeypatch.setattr(mounting, "_DEVICE", device)
    monkeypatch.setattr(mounting.os, "open", refuse)
    with pytest.raises(mounting.CannotMount, match=advice):
        mounting.mount(tmp_path)
