"""`make screenshot`: starts a deployment, kills the writer's zone under load, and saves the console as docs/console.png."""

import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path

import psycopg

from tests.aws.browser import Browser
from tests.harness.console_http import link_of
from tests.harness.real_cluster import Cluster
from tests.harness.waiting import wait_until

_PICTURE = Path(__file__).parents[2] / "docs/console.png"
_COMMITS = 1000
"""Each commit takes 20 ms, so this many give the charts a few points."""


def _write(cluster: Cluster) -> None:
    def has_written() -> bool:
        with suppress(psycopg.OperationalError), psycopg.connect(cluster.dsn, autocommit=True) as session:
            for _ in range(_COMMITS):
                session.execute("INSERT INTO orders (note) SELECT md5(random()::text) FROM pg_sleep(0.02)")
            return True
        return False

    wait_until(has_written, timeout_s=120)


def _prepare(cluster: Cluster) -> None:
    cluster.up("--readers", "2")
    cluster.must("sql", "CREATE TABLE orders (id serial PRIMARY KEY, note text)")
    cluster.must("snapshots", "create", "before-release")
    cluster.must("clone", "staging")
    _write(cluster)
    cluster.must("failover", "--to", "db2")
    _write(cluster)
    cluster.kill(cluster.spec().process("db2").az)
    _write(cluster)


def main() -> None:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="sixfold-screenshot-")))
        page = Browser(folder / "chromium")
        stack.callback(page.driver.quit)
        cluster = Cluster(folder)
        stack.callback(cluster.down)
        _prepare(cluster)
        page.driver.get(link_of(cluster))
        page.sees("#copies", "4 of 6")
        page.sees("#failovers li:first-child", "db2 →")
        page.sees("#chart-transactions", "db2")
        page.driver.save_screenshot(_PICTURE)
    print(f"wrote {_PICTURE}")


if __name__ == "__main__":
    main()
