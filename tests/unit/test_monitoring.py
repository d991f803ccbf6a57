"""The alert rules and the Grafana dashboard of deploy/monitoring/, evaluated by Prometheus's promtool."""

import json
import re
import subprocess
from pathlib import Path

import pytest

from tests.harness.docs_tables import metric_rows
from tests.harness.tools import lacks

ROOT = Path(__file__).parents[2]
RULES, DASHBOARD = ROOT / "deploy/monitoring/alerts.yml", ROOT / "deploy/monitoring/dashboard.json"
ALERTS = re.findall(r"alert: Sixfold(\w+)", RULES.read_text())

needs_promtool = pytest.mark.skipif(lacks("promtool"), reason="promtool is not installed")

# Series in promtool's notation, with a sample every minute: "1+2x90" starts at 1 and adds 2, ninety times.
ZERO, ONE, RISING, ABSENT = "0x90", "1x90", "0+1x90", "_x90"
HEALTHY = {
    "vdl": RISING,
    "unacknowledged_bytes": "8192x90",
    "node_answering": ONE,
    "machine_answering": ONE,
    "volume_epoch": "1x85 2x5",
    "process_crashes": ONE,
    "event_loop_blocked_seconds_total": RISING,
    "token_expiry_timestamp_seconds": "2592000x90",
    "free_bytes": "20000000000x90",
    "scrub_damage_total": ZERO,
    "backup_enabled": ONE,
    "backup_behind_seconds": ONE,
    "backup_held": ZERO,
    "backup_verify_problems": ZERO,
    "schedule_overdue_seconds": ONE,
    "clock_skew_seconds": ZERO,
    "clock_jump_seconds": ZERO,
    "lag_bytes": "8192x90",
    "serves": "1x87 0x3",
    "fell_behind_total": ZERO,
    "stale_indexes": ZERO,
}
FAULTS = [
    ("NoWriter", "vdl", ABSENT),
    ("CommitsWaiting", "vdl", ONE),
    ("NoControlPlane", "node_answering", ABSENT),
    ("AddressConflict", "address_conflict", ONE),
    ("RepeatedFailovers", "volume_epoch", RISING),
    ("CrashLoop", "process_crashes", "3x90"),
    ("EventLoopBlocked", "event_loop_blocked_seconds_total", "0+3x90"),
    ("TokenExpires", "token_expiry_timestamp_seconds", "86400x90"),
    ("MachineDown", "machine_answering", ZERO),
    ("StorageNodeDown", "node_answering", ZERO),
    ("DiskLow", "free_bytes", "9000000000x90"),
    ("HistoryShort", "volume_history_needed_bytes", ONE),
    ("DataCorruption", "scrub_damage_total", "0x10 1x80"),
    ("NoBackup", "backup_enabled", ZERO),
    ("BackupBehind", "backup_behind_seconds", "61x90"),
    ("BackupBehind", "backup_held", ONE),
    ("BackupDamaged", "backup_verify_problems", ONE),
    ("ScheduleOverdue", "schedule_overdue_seconds", "0+60x90"),
    ("ClockSkew", "clock_skew_seconds", "2x90"),
    ("ClockJump", "clock_jump_seconds", "-5x90"),
    ("ReplicaLag", "lag_bytes", "200000000x90"),
    ("InstanceNotServing", "serves", ZERO),
    ("ReaderRestarts", "fell_behind_total", RISING),
    ("StaleIndexes", "stale_indexes", ONE),
]


def _promtool(folder, command, content):
    (file := folder / "input.yml").write_text(json.dumps(content))  # JSON is YAML
    done = subprocess.run(["promtool", command, "rules", file], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def _scenario(series, alerts):
    firing = {"expr": 'count by (alertname) (ALERTS{alertstate="firing"})', "eval_time": "90m"}
    firing["exp_samples"] = [{"labels": f'{{alertname="Sixfold{each}"}}', "value": 1} for each in alerts]
    given = [{"series": f'sixfold_{name}{{cluster="main"}}', "values": it} for name, it in series.items()]
    return {"interval": "1m", "input_series": given, "promql_expr_test": [firing]}


@needs_promtool
def test_each_fault_fires_only_its_alert_and_a_healthy_deployment_fires_none(tmp_path):
    assert {alert for alert, _, _ in FAULTS} == set(ALERTS)
    tests = [_scenario(HEALTHY | {name: values}, [alert]) for alert, name, values in FAULTS]
    _promtool(tmp_path, "test", {"rule_files": [str(RULES)], "tests": [_scenario(HEALTHY, []), *tests]})


@needs_promtool
def test_the_queries_of_the_dashboard_are_valid(tmp_path):
    queries = [it["expr"] for panel in json.loads(DASHBOARD.read_text())["panels"] for it in panel["targets"]]
    rules = [{"record": "query", "expr": each.replace("$__rate_interval", "1m")} for each in queries]
    _promtool(
        tmp_path,
        "check",
        {"groups": [{"name": str(n), "rules": [it | {"record": f"query{n}"}]} for n, it in enumerate(rules)]},
    )


def test_the_manual_explains_every_alert():
    explained = re.findall(r"`Sixfold(\w+)`", (ROOT / "docs/operate/monitoring.md").read_text())
    assert set(explained) == set(ALERTS)


@pytest.mark.parametrize("file", [RULES, DASHBOARD], ids=lambda it: it.name)
def test_the_metrics_exist(file):
    named = {f"`{name.removesuffix('_bucket')}`" for name in re.findall(r"\bsixfold_\w+", file.read_text())}
    assert named and named - {row[0] for row in metric_rows()} == set()
