"""The example of examples/compose/. It needs Docker and the images, so pytest runs this file only by its name.

SIXFOLD_IMAGE, MOTO_IMAGE and BASE select other images.
"""

import re
import secrets
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

_EXAMPLE = Path(__file__).parents[2] / "examples" / "compose" / "compose.yml"

pytestmark = pytest.mark.timeout(900)


@pytest.fixture(scope="module")
def compose() -> Iterator[Callable[..., str]]:
    program = ["docker-compose"] if shutil.which("docker-compose") else ["docker", "compose"]
    command = [*program, "--file", str(_EXAMPLE), "--project-name", f"sixfold-{secrets.token_hex(4)}"]

    def run(*arguments: str, stdin: str = "") -> str:
        done = subprocess.run([*command, *arguments], input=stdin, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    try:
        yield run
    finally:
        print(run("logs", "sixfold"))
        run("down", "--volumes", "--rmi", "local")


def test_the_example_and_the_other_endpoints_work_from_a_neighbour(compose: Callable[..., str]) -> None:
    found = re.findall(r"(\w+): (\w+) ([\d.]+):5432 leads to \w+ (\w+)", compose("run", "--rm", "-T", "app"))
    assert [(name, endpoint, role) for name, endpoint, _, role in found] == [
        ("orders", "Endpoint", "writer"),
        ("orders", "ReaderEndpoint", "reader"),
        ("users", "Endpoint", "writer"),
    ]
    assert len({host for _, _, host, _ in found}) == 3
    checks = Path(__file__).with_name("neighbour_checks.py").read_text()
    assert "passed" in compose("run", "--rm", "-T", "app", "/opt/app/bin/python", "-", stdin=checks)
