"""The command tree against one real deployment: settings, restarts, logs, confirmation, names and completion."""

import json
import os
import pty
import subprocess
from typing import Any

import pytest

from sixfold.temporary.commands import SIXFOLD
from tests.harness.real_cluster import Cluster
from tests.harness.shared_deployment import reset


@pytest.fixture(scope="module")
def cluster(shared_deployment: Cluster) -> Cluster:
    """The shared deployment, with the clone `orders` and the snapshot `monday`."""
    reset(shared_deployment).must("clone", "orders")
    shared_deployment.must("snapshots", "create", "monday")
    return shared_deployment


def _json(cluster: Cluster, *words: str) -> Any:
    return json.loads(cluster.must(*words, "--json"))


def _setting(cluster: Cluster, name: str, of: str) -> str:
    return _json(cluster, "sql", "--cluster", of, f"SHOW {name}")["rows"][0][0]


def _on_terminal(cluster: Cluster, answer: str, *words: str) -> subprocess.CompletedProcess[str]:
    keyboard, terminal = pty.openpty()
    try:
        os.write(keyboard, f"{answer}\n".encode())
        command = [*SIXFOLD, *words, "--dir", str(cluster.folder.path)]
        return subprocess.run(
            command, stdin=terminal, stdout=terminal, stderr=subprocess.PIPE, text=True, timeout=60
        )
    finally:
        os.close(keyboard)
        os.close(terminal)


def test_a_parameter_changes_one_cluster_at_once_or_after_a_restart(cluster: Cluster) -> None:
    told = cluster.must(
        "clusters", "set", "orders", "--set", "work_mem='33MB'", "--set", "max_connections=123"
    )
    assert "A restart is needed for max_connections: sixfold clusters restart orders" in told
    assert [_setting(cluster, "work_mem", each) for each in ("orders", "main")] == ["33MB", "4MB"]
    found = _json(cluster, "clusters", "parameters", "orders")
    assert [(each["name"], each["value"], each["source"], each["pending_restart"]) for each in found] == [
        ("max_connections", "123", "cluster", ["orders-db1"]),
        ("work_mem", "33MB", "cluster", []),
    ]
    assert _json(cluster, "clusters", "restart", "orders")["restarted"] == ["orders-db1"]
    assert _setting(cluster, "max_connections", "orders") == "123"
    after = _json(cluster, "clusters", "set", "orders", "--set", "work_mem=")
    assert (after["parameters"], after["pending_restart"]) == ({"max_connections": "123"}, [])


def test_set_changes_what_show_shows_and_the_old_spellings_keep_their_fields(cluster: Cluster) -> None:
    cluster.must(
        "clusters", "set", "orders", "--retention", "2 days", "--deletion-protection", "--max-readers", "2"
    )
    shown = _json(cluster, "clusters", "show", "orders")
    assert (shown["window_s"], shown["deletion_protection"], shown["scaling"]["max_readers"]) == (
        172_800,
        True,
        2,
    )
    assert "--no-deletion-protection" in cluster.run("clusters", "delete", "orders").stderr
    off = _json(cluster, "clusters", "set", "orders", "--no-autoscaling")
    assert {"cluster": "orders", "scaling": None, "added": []}.items() <= off.items()


def test_a_command_on_a_terminal_asks_unless_it_has_yes(cluster: Cluster) -> None:
    for name in ("asked", "unasked"):
        cluster.must("snapshots", "create", name)
    refused = _on_terminal(cluster, "n", "snapshots", "delete", "asked")
    assert (refused.returncode, "asked will be lost" in refused.stderr) == (1, True)
    assert _on_terminal(cluster, "y", "snapshots", "delete", "asked").returncode == 0
    assert _on_terminal(cluster, "n", "snapshots", "delete", "--yes", "unasked").returncode == 0
    assert [each["name"] for each in _json(cluster, "snapshots")] == ["monday"]


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("status --cluster order", "Did you mean 'orders'?"),
        ("clusters events ordres", "Did you mean 'orders'?"),
        ("instances restart orders-db", "Did you mean 'orders-db1'?"),
        ("snapshots delete orders", "no snapshot is named 'orders'"),
        ("clusters delete monday", "monday is a snapshot"),
    ],
)
def test_a_wrong_name_is_an_error(cluster: Cluster, line: str, error: str) -> None:
    ran = cluster.run(*line.split())
    assert (ran.returncode, ran.stdout, error in ran.stderr) == (1, "", True), ran.stderr


def test_the_logs_say_why_a_query_failed(cluster: Cluster) -> None:
    assert cluster.run("sql", "--json", "SELECT * FROM misspelt").returncode == 1
    error = 'relation "misspelt" does not exist'
    cluster.until(lambda: error in cluster.must("logs", "--since", "10 minutes ago", "db1"))


@pytest.mark.parametrize(
    ("typed", "offered"),
    [
        ("clusters re", "restart reset"),
        ("status --cluster o", "orders"),
        ("snapshots delete m", "monday"),
        ("instances restart o", "orders-db1"),
    ],
)
def test_bash_completes_commands_and_names(cluster: Cluster, tmp_path, typed: str, offered: str) -> None:
    (program := tmp_path / "sixfold").write_text(f'#!/bin/sh\nexec {" ".join(SIXFOLD)} "$@"\n')
    program.chmod(0o755)
    script = (
        f"source <({program} completion bash); COMP_WORDS=(sixfold {typed}); COMP_CWORD={len(typed.split())};"
        f' _sixfold_completion {program}; echo "${{COMPREPLY[@]}}"'
    )
    environment = os.environ | {"SIXFOLD_DIR": str(cluster.folder.path)}
    assert subprocess.check_output(["bash", "-c", script], env=environment, text=True).strip() == offered


def test_a_new_deployment_has_a_history_budget_that_one_command_changes(cluster: Cluster) -> None:
    assert _json(cluster, "status")["history_budget"] == {"percent": 25, "size_bytes": 0}
    try:
        cluster.must("nodes", "set", "--history-budget", "off")
        assert "History has no budget" in cluster.must("status")
    finally:
        cluster.must("nodes", "set", "--history-budget", "25%")
    assert "25% of each disk" in cluster.must("nodes")
