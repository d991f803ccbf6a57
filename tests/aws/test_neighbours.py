"""What other containers and test suites get from the API. tests/containers/neighbours.py uses real containers."""

import os
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from runtime.aws.signature import KEY_FILE
from runtime.network.endpoint_network import NETWORK_VARIABLE
from sixfold.temporary.commands import Commands
from sixfold.testing import Cluster
from sixfold.testing.aws import AwsClients
from tests.aws.aws_tools import key_file_of
from tests.harness.ports import free_ports


@pytest.fixture
def published_rds(cluster, aws, tmp_path):
    """A client of a second API process, which has an endpoint network."""
    port = free_ports(1)
    (tmp_path / KEY_FILE).write_bytes(key_file_of(cluster).read_bytes())
    words = ["--id", "api", "--dir", tmp_path, "--listen", f"127.0.0.1:{port}"]
    process = subprocess.Popen(
        [sys.executable, "-m", "api", *words, "--control", cluster.spec().control.address],
        cwd=Path(__file__).parents[2],
        env=os.environ | {NETWORK_VARIABLE: "127.9.0.0/16"},
    )

    def listens():
        with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return True
        return False

    try:
        cluster.until(listens)
        yield aws("rds", endpoint_url=f"http://127.0.0.1:{port}")
    finally:
        process.kill()
        process.wait()


def test_with_an_endpoint_network_the_api_returns_its_hosts(cluster, published_rds):
    (main,) = published_rds.describe_db_clusters(DBClusterIdentifier="main")["DBClusters"]
    assert (main["Endpoint"], main["ReaderEndpoint"], main["Port"]) == (
        "127.9.0.1",
        "127.9.0.2",
        cluster.port,
    )
    name = main["DBClusterMembers"][0]["DBInstanceIdentifier"]
    (instance,) = published_rds.describe_db_instances(DBInstanceIdentifier=name)["DBInstances"]
    assert instance["Endpoint"]["Address"].startswith("127.9.0.")


def test_the_clients_of_the_fixture_ignore_the_environment(cluster, monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{free_ports(1)}")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    with open(os.devnull) as any_file:
        commands = Commands(cluster.folder.path, any_file.fileno())
        with AwsClients(Cluster(commands, "main", f"postgresql://{cluster.spec().endpoint}")) as clients:
            found = clients.client("rds").describe_db_clusters(DBClusterIdentifier="main")["DBClusters"]
    assert [each["Port"] for each in found] == [cluster.port]
