"""deploy/compose.sh finds the Compose that a machine has."""

import shutil
import subprocess
from pathlib import Path

import pytest

_DEPLOY = Path(__file__).parents[2] / "deploy"
_TELLS = 'printf "%s|" "${0##*/}" "$@"'
_WORDS = f"-f|{_DEPLOY}/docker-compose.yml|exec|two words|"


@pytest.mark.parametrize(
    ("programs", "status", "said"),
    [
        ({"docker": _TELLS, "docker-compose": _TELLS}, 0, f"docker|compose|{_WORDS}"),
        ({"docker": "exit 1", "docker-compose": _TELLS}, 0, f"docker-compose|{_WORDS}"),
        ({}, 1, "Docker Compose is missing"),
    ],
    ids=["both", "only the old one", "none"],
)
def test_the_modern_compose_comes_first(
    tmp_path: Path, programs: dict[str, str], status: int, said: str
) -> None:
    (tmp_path / "dirname").symlink_to(shutil.which("dirname"))
    for name, text in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    command = [_DEPLOY / "compose.sh", "exec", "two words"]
    result = subprocess.run(command, env={"PATH": str(tmp_path)}, capture_output=True, text=True)
    assert result.returncode == status
    assert (result.stdout + result.stderr).startswith(said)


def test_no_new_deployment_starts_beside_the_volumes_of_0_1_0(tmp_path: Path) -> None:
    (tmp_path / "dirname").symlink_to(shutil.which("dirname"))
    (tmp_path / "docker").write_text('#!/bin/sh\n[ "$*" = "volume inspect deploy_control" ]\n')
    (tmp_path / "docker").chmod(0o755)
    result = subprocess.run(
        [_DEPLOY / "compose-up.sh"], env={"PATH": str(tmp_path)}, capture_output=True, text=True
    )
    assert (result.returncode, "convert them" in result.stderr) == (1, True)
