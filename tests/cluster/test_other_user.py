"""A volume opens under another user ID than the one that has created its files."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.harness.real_cluster import Cluster

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to act as other users"),
]

# In a private mount namespace, the user gets a FUSE device that it may open.
_AS_USER = """
mount -t tmpfs none devices && mknod -m 666 devices/fuse c 10 229 && mount --bind devices/fuse /dev/fuse
exec setpriv --reuid "$0" --regid "$0" --clear-groups env HOME="$PWD" "$@"
"""


def _start_as(cluster, user_id):
    home = cluster.folder.path.parent
    subprocess.run(["chown", "-R", f"{user_id}:{user_id}", home], check=True)
    up = [sys.executable, "-m", "sixfold", "up", "--detach"]
    subprocess.run(["unshare", "--mount", "sh", "-ec", _AS_USER, str(user_id), *up], cwd=home, check=True)


def test_the_data_opens_as_another_user_and_then_as_root_again():
    if subprocess.run([sys.executable, "-c", "import sixfold"], user=64001, cwd="/").returncode:
        pytest.skip("another user cannot run Python here")
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "devices").mkdir()
        with Cluster(Path(folder)) as cluster:
            cluster.up("--copies=1")
            cluster.must("sql", "CREATE TABLE a AS SELECT 'root' AS word")
            cluster.must("down")
            _start_as(cluster, 64001)
            cluster.must("sql", "CREATE TABLE b AS SELECT word || '+user' AS word FROM a")
            cluster.must("down")
            cluster.up()
            assert "root+user" in cluster.must("sql", "TABLE b")
