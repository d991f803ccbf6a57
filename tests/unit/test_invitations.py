"""A container with an empty volume must never bootstrap a second deployment."""

from pathlib import Path

from container.invitations import may_found

_MACHINES = ("a", "b", "c")


def test_only_the_first_machine_bootstraps_a_deployment(tmp_path: Path) -> None:
    (tmp_path / "..data").mkdir()  # Kubernetes keeps this even in an empty Secret
    assert [each for each in _MACHINES if may_found(each, _MACHINES, tmp_path, lambda _: False)] == ["a"]


def test_another_control_plane_shows_that_a_cluster_exists(tmp_path: Path) -> None:
    assert not may_found("a", _MACHINES, tmp_path, lambda machine: machine == "c")


def test_an_invitation_shows_that_a_cluster_exists(tmp_path: Path) -> None:
    (tmp_path / "b").touch()
    assert not may_found("a", _MACHINES, tmp_path, lambda _: False)
