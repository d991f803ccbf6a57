"""A deleted clone leaves nothing behind. The test compares a real deployment before its clones and after their deletion."""

import os
import re
import shutil
import sqlite3
import time
import urllib.request
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from cluster.routing.ports import GATEWAY_METRICS_PORT
from db_instance.capacity.parent_cgroup import NoCgroup, find_parent
from runtime.pids import find
from tests.harness.real_cluster import Cluster
from tests.harness.waiting import wait_until
from volume.limits import MIB

_DEADLINE_S = 90.0
"""Storage nodes close their unused connections to each other after about a minute."""

_SLACK = {"memory": 12 * MIB, "socket:": 2, "tasks": 2, "volume": 1, "release": 1}
"""Python frees only whole arenas, processes open connections on demand, and the records of the highest volume ID always
stay. One leaked socket, task or record for each of the three clones exceeds this."""

_BOUNDED_ROWS = ("event/", "audit/", "memo/released-addresses")
"""These rows are the history of the deployment, and their number has a limit."""


def _files(cluster):
    """All paths, without those of the source's own data and the hot log, which change by themselves."""
    paths = (str(each.relative_to(cluster.folder.path)) for each in cluster.folder.path.rglob("*"))
    return [each for each in paths if not re.match(r"db1/.|s\d/segments/1-0/.|s\d/hot/.", each)]


def _processes(cluster):
    """All processes with a working directory or an argument in the deployment's folder, except for PostgreSQL's."""
    found = []
    for each in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if str(cluster.folder.path) in f"{(each / 'cwd').readlink()} {(each / 'cmdline').read_text()}":
                found.append((each / "comm").read_text().strip())
    return found


def _descriptors(pid):
    """Open files by kind. Layers and the hot log are named by their folder, and files that were deleted say so."""
    found = []
    for each in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(OSError):
            target = os.readlink(each)
            # A process creates the unnamed block of its disk's probes when it first becomes busy.
            if not ("/#" in target and each.stat().st_size == os.sysconf("SC_PAGESIZE")):
                found.append(re.sub(r"\[\d+\]|[^/]*\.(layer|log)\b", "", target))
    return [each for each in found if not each.endswith(("/segments/1-0/", "/hot/"))]


def _samples(address):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{address}/metrics", timeout=10) as answer:
        families = text_string_to_metric_families(answer.read().decode())
        return [sample for family in families for sample in family.samples]


def _rows(cluster, copy):
    """The keys of the metadata. The control plane locks the file, so this reads a copy."""
    shutil.copy(cluster.folder.data_dir(cluster.spec().control.id) / "metadata.db", copy)
    with closing(sqlite3.connect(copy)) as db:
        keys = [key for (key,) in db.execute("SELECT key FROM record")]
    return [re.sub(r".*(volume|release)/\d+", r"\1", it) for it in keys if not it.startswith(_BOUNDED_ROWS)]


def _cgroups(instance_pids):
    try:
        folders = list(find_parent().folder.glob("sixfold-*-*"))
    except NoCgroup:
        return []
    return [each.name for each in folders if each.name.rpartition("-")[2] in instance_pids]


def _resources(cluster, copy):
    """How many of each resource the deployment holds."""
    found = Counter(("file", each) for each in _files(cluster))
    found.update(("process", each) for each in _processes(cluster))
    found.update(("row", each) for each in _rows(cluster, copy))
    for id, pid in cluster.pids().items():
        found.update((id, "descriptor", each) for each in _descriptors(pid))
        found[id, "mounts"] = Path(f"/proc/{pid}/mountinfo").read_text().count(str(cluster.folder.path))
    addresses = {each.id: each.metrics for each in cluster.spec().processes if each.metrics}
    addresses["gateway"] = f"127.0.0.1:{cluster.port + GATEWAY_METRICS_PORT}"
    for id, address in addresses.items():
        for sample in _samples(address):
            found[id, "series", sample.name, *sample.labels.values()] = 1
            if sample.name == "sixfold_tasks":
                found[id, "tasks"] = int(sample.value)
            elif sample.name == "sixfold_memory_bytes":
                found[id, "memory"] = int(sample.value)
    return found


def _use_and_delete(cluster: Cluster, names):
    """Returns the process ids that the instances had."""
    for name in names:
        cluster.must("clone", name, "--gateway", "--min-acu", "0.5", "--max-acu", "8")
        with cluster.writer_of(name)() as connection:
            connection.execute("CREATE TABLE t AS SELECT md5(i::text) FROM generate_series(1, 100000) AS i")
    cluster.must("instances", "add", "--cluster", names[0])
    cluster.must("backtrack", "--cluster", names[0], time.strftime("%Y-%m-%d %H:%M:%S"))
    instance_pids = {str(find(cluster.folder, each.id).pid) for each in cluster.spec().instances}
    for name in names:
        cluster.must("clusters", "delete", name)
    cluster.until(lambda: {each.name for each in cluster.folder.path.glob("s*/segments/*")} == {"1-0"})
    return instance_pids


@pytest.mark.long
def test_deleted_clones_leave_nothing_behind(cluster: Cluster, tmp_path: Path) -> None:
    metered = ("control", "series", "sixfold_usage_writes_total", "main")
    wait_until(
        lambda: metered in _resources(cluster, tmp_path / "copy.db"),
        "the first usage of main",
        interval_s=3.0,
    )
    allowed = _resources(cluster, tmp_path / "copy.db")
    allowed.update({key: _SLACK[key[-1]] for key in allowed if key[-1] in _SLACK})
    instance_pids = _use_and_delete(cluster, ["one", "two", "three"])

    def left() -> dict:
        return dict(_resources(cluster, tmp_path / "copy.db") - allowed)

    wait_until(lambda: not left(), lambda: f"the removal of {left()}", _DEADLINE_S, 5.0)
    assert not _cgroups(instance_pids)
