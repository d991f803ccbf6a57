"""Asks git for the current branch, and for the branches that a repository still has."""

import fcntl
import os
import secrets
import subprocess
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from cluster.branches import Branch
from cluster.errors import CommandFailed

_ID_FILE: Final = "sixfold-id"
"""It is in the git directory, so it moves with the repository, and `git clone` does not copy it."""

_HEADS: Final = "refs/heads/"


class Checkout(NamedTuple):
    """The worktree that has the working directory."""

    git_dir: Path
    """All worktrees of the repository share it."""
    top: Path

    @classmethod
    def here(cls) -> "Checkout":
        """Raises CommandFailed."""
        return cls(_path("--git-common-dir"), _path("--show-toplevel"))

    def branch(self) -> Branch:
        """Return the current branch, and give the repository an ID if it has none. Raises CommandFailed."""
        if not (head := _git("symbolic-ref", "--quiet", "HEAD").stdout.removesuffix("\n")).startswith(_HEADS):
            raise CommandFailed(
                "HEAD is detached, so there is no branch: run `git switch BRANCH`, or name a cluster with --cluster"
            )
        return Branch(
            repository_id(self.git_dir) or self._new_id(), str(self.git_dir), head.removeprefix(_HEADS)
        )

    def _new_id(self) -> str:
        with (self.git_dir / _ID_FILE).open("a") as file:
            fcntl.flock(file, fcntl.LOCK_EX)  # another first run may be writing one
            if not repository_id(self.git_dir):
                print(secrets.token_hex(16), file=file, flush=True)
                os.fsync(file)
        return repository_id(self.git_dir)

    def project_folders(self) -> list[Path]:
        """Return the working directory and the top of this worktree, and then the same two in the main worktree."""
        here = Path.cwd()
        below = here.relative_to(self.top) if here.is_relative_to(self.top) else Path()
        tops = [self.top, self.git_dir.parent] if self.git_dir.name == ".git" else [self.top]
        return [here, *(folder for top in tops for folder in (top / below, top))]


def repository_id(git_dir: Path) -> str:
    """Return the ID of the repository at this path; empty if there is none."""
    with suppress(OSError):
        if (file := git_dir / _ID_FILE).is_file():
            return file.read_text(errors="replace").strip()
    return ""


def branch_names(git_dir: Path) -> set[str] | None:
    """Return the local branches, with those that have no commit yet; None unless git lists them without a complaint."""
    # In a hook, git's variables describe the hook's repository.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    lines = []
    for words in (
        ["for-each-ref", "--format=branch %(refname)", _HEADS],
        ["worktree", "list", "--porcelain"],
    ):
        try:
            done = _git(f"--git-dir={git_dir}", *words, environment=environment)
        except CommandFailed:
            return None
        if done.returncode or done.stderr:
            return None
        lines += done.stdout.split("\n")
    prefix = f"branch {_HEADS}"
    return {line.removeprefix(prefix) for line in lines if line.startswith(prefix)}


def _path(option: str) -> Path:
    if (done := _git("rev-parse", option)).returncode:
        raise CommandFailed(f"--branch needs a git worktree: {done.stderr.removeprefix('fatal: ')}")
    return Path(done.stdout.removesuffix("\n")).resolve()


def _git(*words: str, environment: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(
            ["git", *words],
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            encoding="utf-8",
            errors="surrogateescape",
        )
    except FileNotFoundError:
        raise CommandFailed("--branch needs git, which is not in PATH") from None
