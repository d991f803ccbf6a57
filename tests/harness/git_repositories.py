"""Git repositories for the tests of `run --branch`."""

import os
import subprocess
from pathlib import Path


def git(folder: Path, *words: str) -> None:
    """Run git without the machine's settings, and without the variables of a hook."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    environment |= {"GIT_CONFIG_GLOBAL": os.devnull, "GIT_CONFIG_NOSYSTEM": "1"}
    identity = ("-c", "user.name=Test", "-c", "user.email=test@example.com")
    subprocess.run(["git", *identity, *words], cwd=folder, env=environment, check=True, capture_output=True)


def new_repository(folder: Path, branch: str = "main") -> Path:
    """Create a repository with one commit."""
    folder.mkdir(exist_ok=True)
    git(folder, "init", f"--initial-branch={branch}")
    git(folder, "commit", "--allow-empty", "--message=first")
    return folder
