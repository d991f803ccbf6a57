"""Which cluster a git branch gets, and which branches count as gone. The repositories are real."""

import os
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir
from pathlib import Path

import pytest

from cluster.branches import Branch
from cluster.errors import CommandFailed
from sixfold.branches.git import Checkout
from sixfold.branches.links import Link, compared_with_git, records_after_move
from tests.harness.git_repositories import git, new_repository

_NAMES = [
    "feature/login",
    "feature-login",
    "Feature/Login",
    "caf\u00e9",
    "cafe\u0301",
    "機能",
    "修正",
    os.fsdecode(b"latin-\xe9"),
    "line\u2028break",
    "123",
    "main",
    f"{'long/' * 100}a",
    f"{'long/' * 100}b",
]


@pytest.fixture
def repository(tmp_path: Path, monkeypatch) -> Path:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("GIT_CEILING_DIRECTORIES", str(tmp_path.parent))
    return new_repository(tmp_path / "shop", "first")


def _branch(folder: Path) -> Branch:
    with chdir(folder):
        return Checkout.here().branch()


def _gone(*branches: Branch) -> list[bool | None]:
    links = [Link(str(index), branch) for index, branch in enumerate(branches)]
    return [state.is_gone for state in compared_with_git(links).values()]


def test_every_branch_gets_a_valid_name_of_its_own(repository: Path) -> None:
    branches = []
    for name in _NAMES:
        git(repository, "switch", "--create", name)
        branches.append(_branch(repository))
    assert [branch.name for branch in branches] == _NAMES and not any(_gone(*branches))
    clusters = {branch.cluster_name(()) for branch in branches}
    assert len(clusters) == len({branch.key for branch in branches}) == len(_NAMES)
    assert all(re.fullmatch(r"[a-z](-?[a-z0-9])+", name) and len(name) < 32 for name in clusters)
    assert re.fullmatch(r"feature-login-\w{6}", branches[0].cluster_name(()))
    assert branches[0].cluster_name(clusters) not in clusters


def test_worktrees_and_subfolders_belong_to_their_repository(repository: Path, tmp_path: Path) -> None:
    git(repository, "worktree", "add", "-b", "other", str(worktree := tmp_path / "worktree"))
    (worktree / "app").mkdir()
    git(repository, "tag", "other")
    assert _branch(worktree / "app") == _branch(repository)._replace(name="other")
    with chdir(worktree / "app"):
        folders = list(dict.fromkeys(Checkout.here().project_folders()))
    assert folders == [worktree / "app", worktree, repository / "app", repository]


def test_a_detached_head_and_a_folder_without_git_are_errors(repository: Path, tmp_path: Path) -> None:
    git(repository, "switch", "--detach")
    for folder, reason in ((repository, "HEAD is detached"), (tmp_path, "needs a git worktree")):
        with pytest.raises(CommandFailed, match=reason):
            _branch(folder)


def test_first_runs_at_once_agree_on_the_repository(repository: Path) -> None:
    checkout = Checkout(repository / ".git", repository)
    with chdir(repository), ThreadPoolExecutor(8) as pool:
        assert len(set(pool.map(Checkout.branch, [checkout] * 8))) == 1


def test_a_moved_repository_keeps_its_clusters_and_a_copy_does_not(repository: Path, tmp_path: Path) -> None:
    links = [Link("cluster", before := _branch(repository), 1)]
    git(tmp_path, "clone", str(repository), "clone")
    for other in (tmp_path / "clone", shutil.copytree(repository, tmp_path / "copy")):
        assert _branch(other).key != before.key and records_after_move(links, _branch(other)) == []
    after = _branch(moved := Path(shutil.move(repository, tmp_path / "moved")))
    expected = [(before.key, ""), (after.key, "cluster")]
    assert [(record.key, record.cluster) for record in records_after_move(links, after)] == expected
    assert records_after_move([*links, Link("own", after, 1)], after) == []
    assert _gone(before) == [None]
    with chdir(moved):
        assert _gone(before) == [False]
    repository.symlink_to(moved)
    assert [(record.key, record.cluster) for record in records_after_move(links, after)] == expected


def test_a_branch_is_gone_only_if_its_own_repository_says_so(
    repository: Path, tmp_path: Path, monkeypatch
) -> None:
    first = _branch(repository)
    git(repository, "switch", "--orphan", "unborn")
    git(repository, "pack-refs", "--all")
    monkeypatch.setenv("GIT_COMMON_DIR", str(new_repository(tmp_path / "other") / ".git"))
    assert _gone(first, first._replace(name="unborn"), deleted := first._replace(name="deleted")) == [
        False,
        False,
        True,
    ]
    (repository / ".git/refs/heads/deleted").write_text("damaged\n")
    assert _gone(deleted) == [None]
    shutil.rmtree(repository)
    new_repository(repository)
    assert _gone(first) == [None]
