"""A developer's day with `run --branch`: each branch keeps its data, and a good one becomes `main`."""

import json
import os
import pty
import re
import shlex
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from sixfold.testing import Cluster
from tests.harness.git_repositories import git, new_repository
from tests.harness.waiting import wait_until
from tests.testing.suites import finish, until_line

pytestmark = pytest.mark.timeout(300)

_ENGINES = ["postgres", pytest.param("mysql", marks=pytest.mark.long)]
_ADD = ("sixfold", "sql", "UPDATE t SET n = n + 1")


def _branches(main: Cluster) -> dict[str, dict]:
    return {entry["branch"]: entry for entry in json.loads(main.run("clusters", "--json")) if entry["branch"]}


def _value(main: Cluster, cluster: str) -> int:
    return int(json.loads(main.run("sql", "--cluster", cluster, "--json", "TABLE t"))["rows"][0][0])


@pytest.fixture
def repository(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return new_repository(tmp_path_factory.mktemp("shop"), "feature/login")


@pytest.mark.parametrize("engine", _ENGINES)
def test_each_branch_keeps_its_data_until_it_is_pruned(programs, running, repository: Path, engine) -> None:
    main, worktree = running(engine), repository / "worktree"
    (repository / ".sixfold").symlink_to(main.folder)
    start = partial(programs.start, "sixfold", "run", "--branch", "--", SIXFOLD_DIR="")

    printed = [finish(run) for run in [start(*_ADD, cwd=repository) for _ in range(2)]]
    assert sorted("created" in output for output in printed) == [False, True]
    git(repository, "worktree", "add", "-b", "Feature/Login", str(worktree))
    finish(start(*_ADD, cwd=worktree))
    first, second = (_branches(main)[branch]["name"] for branch in ("feature/login", "Feature/Login"))
    assert [_value(main, name) for name in ("main", first, second)] == [1, 3, 2]

    main.run("clusters", "set", first, "--pause-after", "1 s")
    wait_until(lambda: _branches(main)["feature/login"]["paused"])
    client = "mysql -Ne 'TABLE main.t'" if engine == "mysql" else "psql -Atc 'TABLE t'"
    assert finish(start("sh", "-c", client, cwd=repository)).endswith("\n3\n")

    way_back = json.loads(main.run("clusters", "reset", "main", "--from", second, "--json"))["way_back"]
    assert _value(main, "main") == 2
    git(repository, "worktree", "remove", str(worktree))
    git(repository, "branch", "--delete", "Feature/Login")
    assert re.search(rf"{second} +Feature/Login \(gone\) .* main ", main.run("clusters"))
    prune = partial(programs.start, "sixfold", "clusters", "prune", f"--dir={main.folder}")
    assert "add --yes" in finish(prune(), 1)
    assert f"Deleted {second}" in finish(prune("--yes")) and list(_branches(main)) == ["feature/login"]
    main.run("backtrack", f"@{way_back['time_s']:.3f}")
    assert _value(main, "main") == 1 and programs.leftovers() == []


@pytest.mark.long
def test_a_branch_survives_a_kill_and_a_move_and_takes_no_other_cluster(
    programs, running, repository
) -> None:
    main = running("postgres")

    def start(folder: Path, *words: str) -> subprocess.Popen[str]:
        return programs.start("sixfold", "run", "--branch", f"--dir={main.folder}", *words, cwd=folder)

    killed = start(repository, "--", "sleep", "1000")
    wait_until(lambda: "feature-login" in (main.folder / "cluster.json").read_text(), interval_s=0.01)
    os.killpg(killed.pid, signal.SIGKILL)
    assert "using" in finish(start(repository, "--", *_ADD))
    name = _branches(main)["feature/login"]["name"]
    assert "not a clone of monday" in finish(start(repository, "--source=monday", "--", "true"), 1)

    moved = repository.rename(f"{repository}-moved")
    assert _branches(main)["feature/login"]["branch_gone"] is None
    script = "sixfold clone mine; sixfold down || sixfold run --cluster main -- true || echo ready; exec sleep 1000"
    until_line(run := start(moved, "--prepare", shlex.join(_ADD), "--", "sh", "-ec", script), "ready")
    os.killpg(run.pid, signal.SIGKILL)
    wait_until(lambda: "mine" not in main.run("clusters").split())
    assert _value(main, name) == 3 and _branches(main)["feature/login"]["repository"] == str(moved)

    main.run("clusters", "delete", name, "--yes")
    moved.rename(repository)
    assert "created" in finish(
        programs.start("sixfold", "run", "--cluster", name, f"--dir={main.folder}", "--", *_ADD)
    )
    finish(start(repository, "--", "true"))
    assert [_value(main, cluster) for cluster in (name, _branches(main)["feature/login"]["name"])] == [2, 1]

    git(repository, "branch", "--move", "renamed")
    for answer, status, left in ((b"n\n", 1, ["feature/login"]), (b"y\n", 0, [])):
        terminal, its_end = pty.openpty()
        os.write(terminal, answer)
        words = [sys.executable, "-m", "sixfold", "clusters", "prune", f"--dir={main.folder}"]
        assert subprocess.run(words, stdin=its_end, stdout=its_end).returncode == status
        assert list(_branches(main)) == left
        os.close(terminal)
        os.close(its_end)
    assert _value(main, name) == 2
    wait_until(lambda: programs.leftovers() == [])


@pytest.mark.long
def test_a_paused_cluster_without_main_has_the_same_database_everywhere(programs, running) -> None:
    main = running("postgres")
    run = partial(programs.start, "sixfold", "run", "--cluster=dev", f"--dir={main.folder}", "--")
    finish(run("psql", "postgres", "-c", "ALTER DATABASE main RENAME TO shop"))
    main.run("clusters", "set", "dev", "--pause-after", "3 s")

    def shown() -> dict:
        return json.loads(main.run("clusters", "show", "dev", "--json"))

    wait_until(lambda: shown()["state"] == "paused")
    assert (
        shown()["url"].endswith("/shop") and finish(run("printenv", "DATABASE_URL")) == f"{shown()['url']}\n"
    )
    assert shown()["state"] == "paused"
