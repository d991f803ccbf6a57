"""Points AWS's tools at a cluster of the tests, and never at AWS."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from runtime.aws.signature import KEY_FILE, REGION, read_access_key
from tests.harness.real_cluster import Cluster

QUICKLY: Final = {"Delay": 0.25, "MaxAttempts": 400}
"""The WaiterConfig of tests."""


def url_of(cluster: Cluster) -> str:
    return f"http://{cluster.spec().process('api').address}"


def key_file_of(cluster: Cluster) -> Path:
    return cluster.folder.data_dir("api") / KEY_FILE


def client_of(cluster: Cluster, service: str, **options: Any) -> Any:
    """A client that does not repeat a failed call."""
    keys = read_access_key(key_file_of(cluster))
    usual = {
        "endpoint_url": url_of(cluster),
        "region_name": REGION,
        "aws_access_key_id": keys.id,
        "aws_secret_access_key": keys.secret,
        "config": Config(retries={"total_max_attempts": 1}, proxies={}),
    }
    return boto3.client(service, **usual | options)


def environment_of(cluster: Cluster) -> dict[str, str]:
    """For a program: the lines that `sixfold up` prints, and no other setting of AWS."""
    return {name: value for name, value in os.environ.items() if not name.startswith("AWS_")} | {
        "AWS_SHARED_CREDENTIALS_FILE": str(key_file_of(cluster)),
        "AWS_ENDPOINT_URL": url_of(cluster),
        "AWS_REGION": REGION,
        "AWS_DEFAULT_REGION": REGION,
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_EC2_METADATA_DISABLED": "true",
    }


def wait(rds: Any, waiter: str, **parameters: Any) -> None:
    rds.get_waiter(waiter).wait(**parameters, WaiterConfig=QUICKLY)


@contextmanager
def refused(code: str, words: str = "") -> Iterator[None]:
    with pytest.raises(ClientError) as raised:
        yield
    error = raised.value.response["Error"]
    assert error["Code"] == code and words in error["Message"], error
