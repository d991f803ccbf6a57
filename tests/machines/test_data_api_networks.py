"""The Data API and the console refuse clients outside a cluster's allowed networks."""

from contextlib import closing
from http.client import HTTPConnection

import boto3
import pytest
from botocore.exceptions import ClientError

from api.arns import arn
from runtime.aws.signature import REGION, read_access_key
from tests.machines.hosts import hosts, needs_root
from tests.machines.joining import create_deployment

pytestmark = [pytest.mark.long, needs_root]


def _console_status(host):
    connection = HTTPConnection(host.address, 5457, timeout=20)
    connection.request("GET", "/")
    with closing(connection):
        return connection.getresponse().status


def test_the_data_api_and_the_console_check_the_clients_network():
    with hosts(1) as (a,):
        create_deployment(a, "--readers", "0", "--api", f"{a.address}:5457")
        key = read_access_key(a.folder / "api/credentials")
        session = boto3.Session(key.id, key.secret, region_name=REGION)
        data = session.client("rds-data", endpoint_url=f"http://{a.address}:5457")
        call = {"resourceArn": arn("cluster", "main"), "secretArn": "no-such-secret", "sql": "SELECT 1"}
        for network, error, status in (
            ("192.0.2.0/24", "outside the allowed networks", 403),
            ("0.0.0.0/0", "HttpEndpoint is not enabled", 200),
        ):
            a.must("endpoints", "set", "--allow", network)
            with pytest.raises(ClientError, match=error):
                data.execute_statement(**call)
            assert _console_status(a) == status
