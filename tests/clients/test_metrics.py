"""Prometheus as a client: docs/reference/metrics.md lists every metric that a cluster serves."""

from contextlib import closing
from http.client import HTTPConnection

from sixfold.local.layout import cluster_spec
from tests.harness.docs_tables import metric_rows
from tests.harness.postgres_database import Database


def test_every_served_metric_is_documented(server: Database) -> None:
    documented = {f"# TYPE {name.strip('`')} {kind}" for name, _, kind, _ in metric_rows()}
    for address in filter(None, (process.metrics for process in cluster_spec(server.port).processes)):
        with closing(HTTPConnection(address)) as connection:
            connection.request("GET", "/metrics")
            lines = connection.getresponse().read().decode().splitlines()
        served = {line for line in lines if line.startswith("# TYPE")}
        assert served and served <= documented
