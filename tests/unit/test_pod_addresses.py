import json
from contextlib import contextmanager
from pathlib import Path

import pytest
from container import pod_addresses
from container.pod_addresses import HostsFile

_OF_KUBELET = "# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n10.244.1.2\ta.pods\ta\n"


def test_an_entry_is_added_changed_and_removed_in_place(tmp_path: Path) -> None:
    path = tmp_path / "hosts"
    path.write_text(_OF_KUBELET)
    hosts, inode = HostsFile(path), path.stat().st_ino

    def entries() -> list[list[str]]:
        return [each.split()[:2] for each in path.read_text().removeprefix(_OF_KUBELET).splitlines()]

    hosts.set("b.pods", "10.244.2.100")
    hosts.set("ab.pods", "10.244.3.2")
    hosts.set("b.pods", "10.244.2.3")
    assert entries() == [["10.244.3.2", "ab.pods"], ["10.244.2.3", "b.pods"]]
    hosts.set("b.pods", "")
    assert entries() == [["10.244.3.2", "ab.pods"]]
    assert path.stat().st_ino == inode


_ADDED = {"type": "ADDED", "object": {"status": {"podIP": "10.244.2.7"}}}


class _Kubernetes:
    """An API server that answers each watch with the next events or error, and then ends the caller's thread."""

    def __init__(self, *watches):
        self._watches = [*watches, SystemExit()]

    @contextmanager
    def open(self, resource, timeout_s):
        self.timeout_s = timeout_s
        if isinstance(watch := self._watches.pop(0), BaseException):
            raise watch
        yield map(json.dumps, watch)


def _follow(monkeypatch, path, server):
    monkeypatch.setattr(pod_addresses, "_RETRY_S", 0)
    with pytest.raises(SystemExit):
        pod_addresses._follow(server, HostsFile(path), "b.pods")


@pytest.mark.parametrize(
    "later", [[], [{}], [None], TimeoutError()], ids=["deleted", "no type", "null", "silent"]
)
def test_an_address_that_the_next_watch_does_not_confirm_is_removed(monkeypatch, tmp_path, later):
    (path := tmp_path / "hosts").write_text(_OF_KUBELET)
    _follow(monkeypatch, path, _Kubernetes([_ADDED]))
    assert "10.244.2.7 b.pods" in path.read_text()
    _follow(monkeypatch, path, server := _Kubernetes(later))
    assert path.read_text() == _OF_KUBELET
    assert server.timeout_s < 30, "DNS would have been faster"


def test_a_file_that_cannot_be_written_does_not_end_the_thread(monkeypatch, tmp_path):
    _follow(monkeypatch, tmp_path / "missing", _Kubernetes([_ADDED], OSError()))
