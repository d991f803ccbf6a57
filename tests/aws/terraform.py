"""Runs Terraform against a cluster of the tests. `python -m tests.aws.terraform [PROVIDER]` fetches it from conda-forge, once."""

import asyncio
import fcntl
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any, Final

from tests.aws.aws_tools import environment_of
from tests.harness.real_cluster import Cluster

EXAMPLE: Final = Path(__file__).parents[2] / "examples/terraform/main.tf"

_PROVIDERS: Final = {5: ">=5.100,<6", 6: ">=6.46,<7"}
_FOLDERS: Final = {5: Path(sys.prefix, "terraform"), 6: Path(sys.prefix, "terraform-6")}
_RUN_S_MAX: Final = 600


def _fetch(provider: int = 5) -> None:
    """Always conda-forge's, so that every machine tests the same. The folder appears whole or not at all."""
    folder = _FOLDERS[provider]
    with open(__file__) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            print(f"fetching Terraform and AWS's provider into {folder} (only once)", flush=True)
            unfinished = folder.with_suffix(".unfinished")
            shutil.rmtree(unfinished, ignore_errors=True)
            asyncio.run(asyncio.wait_for(_download(provider, unfinished), _RUN_S_MAX))
            unfinished.rename(folder)


async def _download(provider: int, folder: Path) -> None:
    from rattler import Platform, VirtualPackage, install, solve

    platforms = [Platform.current(), Platform("noarch")]
    wanted = ("terraform >=1.5,<2", f"terraform-provider-aws {_PROVIDERS[provider]}")
    packages = await solve(
        ["conda-forge"], wanted, platforms=platforms, virtual_packages=VirtualPackage.detect()
    )
    await install(packages, folder, alternative_target_prefix=_FOLDERS[provider], show_progress=False)


class Terraform:
    """A Terraform working directory whose AWS provider points at a test cluster."""

    def __init__(self, cluster: Cluster, folder: Path, text: str, provider: int = 5) -> None:
        self._programs = _FOLDERS[provider]
        if not self._programs.exists():
            subprocess.run(
                [sys.executable, "-m", __name__, str(provider)], cwd=EXAMPLE.parents[2], check=True
            )
        self._folder = folder
        folder.mkdir(exist_ok=True)
        (folder / "main.tf").write_text(text)
        (folder / "empty.tfrc").touch()
        own = {name: value for name, value in environment_of(cluster).items() if not name.startswith("TF_")}
        self._environment = own | {
            "CHECKPOINT_DISABLE": "1",
            "TF_CLI_ARGS": "-no-color",
            "TF_CLI_CONFIG_FILE": str(folder / "empty.tfrc"),
            "TF_INPUT": "0",
        }
        mirror = next(self._programs.rglob("registry.terraform.io")).parent
        self.run("init", f"-plugin-dir={mirror}")

    def set(self, **variables: Any) -> None:
        (self._folder / "terraform.tfvars.json").write_text(json.dumps(variables))

    def run(self, *words: str) -> str:
        """Run a command that has to succeed. Returns what it prints."""
        done = subprocess.run(
            [self._programs / "bin/terraform", *words],
            cwd=self._folder,
            env=self._environment,
            capture_output=True,
            text=True,
            timeout=_RUN_S_MAX,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def apply(self) -> str:
        """Apply, and check that a plan then finds nothing to do."""
        printed = self.run("apply", "-auto-approve")
        self.run("plan", "-detailed-exitcode")
        return printed

    def outputs(self) -> dict[str, Any]:
        return {name: each["value"] for name, each in json.loads(self.run("output", "-json")).items()}


if __name__ == "__main__":
    _fetch(*map(int, sys.argv[1:]))
    os._exit(0)  # see the end of runtime/programs.py
