"""The API and the console refuse other machines' plain HTTP, and clients outside a cluster's allowed networks."""

import json
from contextlib import closing
from http.client import HTTPConnection

import boto3
import pytest
from botocore.exceptions import ClientError

from api.arns import arn
from runtime.aws.signature import REGION, read_access_key
from tests.harness.hosts import hosts, needs_root
from tests.harness.joining import create_deployment

pytestmark = [pytest.mark.long, needs_root]


def _console_status(host):
    connection = HTTPConnection(host.address, 5457, timeout=20)
    connection.request("GET", "/")
    with closing(connection):
        return connection.getresponse().status


def _check_https_is_needed(host, other, session):
    with pytest.raises(ClientError, match=r"must use HTTPS.*--allow-http"):
        session.client("rds", endpoint_url=f"http://{host.address}:5457").describe_db_clusters()
    assert _console_status(host) == 403
    secure = {
        "endpoint_url": f"https://{host.address}:5457",
        "verify": str(host.folder / "tls/authority.crt"),
    }
    assert session.client("rds", **secure).describe_db_clusters()["DBClusters"]
    assert f"http://{host.address}:5457/#code=" in host.must("console", "--print")
    token = json.loads(host.must("tokens", "create", "jane", "--role", "viewer", "--json"))["token"]
    link = other.must("console", "--print", "--control", host.address, env={"SIXFOLD_TOKEN": token})
    assert f"https://{host.address}:5457/#code=" in link


def test_the_data_api_and_the_console_check_the_clients_network():
    with hosts(2) as (a, other):
        create_deployment(a, "--readers", "0", "--api", f"{a.address}:5457")
        key = read_access_key(a.folder / "api/credentials")
        session = boto3.Session(key.id, key.secret, region_name=REGION)
        data = session.client("rds-data", endpoint_url=f"http://{a.address}:5457")
        _check_https_is_needed(a, other, session)
        a.must("down")
        a.must("up", "--detach", "--allow-http")
        call = {"resourceArn": arn("cluster", "main"), "secretArn": "no-such-secret", "sql": "SELECT 1"}
        for network, error, status in (
            ("192.0.2.0/24", "outside the allowed networks", 403),
            ("0.0.0.0/0", "HttpEndpoint is not enabled", 200),
        ):
            a.must("endpoints", "set", "--allow", network)
            with pytest.raises(ClientError, match=error):
                data.execute_statement(**call)
            assert _console_status(a) == status
