from pathlib import Path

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
