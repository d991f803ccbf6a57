"""A client of the AWS APIs of a deployment on loopback."""

from typing import Any

import botocore.session
from botocore.config import Config

from runtime.aws.signature import KEY_FILE, REGION, read_access_key
from tests.harness.real_cluster import Cluster


def api_client(cluster: Cluster, service: str = "rds", region: str = REGION) -> Any:
    key = read_access_key(cluster.folder.data_dir("api") / KEY_FILE)
    return botocore.session.Session().create_client(
        service,
        region,
        endpoint_url=f"http://{cluster.spec().process('api').address}",
        aws_access_key_id=key.id,
        aws_secret_access_key=key.secret,
        config=Config(retries={"total_max_attempts": 1}, proxies={}),
    )
