"""The option `--small-cache` of the stress tests, with which the instances read their tables from storage.

A small local cache is not enough for that: the instance's memory and the kernel's page cache would hold the tables.
"""

import argparse
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

from bench.harness.page_cache import evicting
from tests.harness.real_cluster import Cluster

LOCAL_CACHE_MIB: Final = 1


def add_small_cache_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--small-cache", action="store_true", help="read the tables from storage; needs root")


@contextmanager
def small_caches(cluster: Cluster) -> Iterator[None]:
    """Restart the deployment with small caches. An instance that is added later has the default memory."""
    cluster.must("down")
    spec = cluster.spec()
    for each in spec.instances:
        spec = spec.with_changed(replace(each, options=(*each.options, "--cache-mib", "2")))
    cluster.folder.save(spec)
    cluster.must("up", "--detach", f"--local-cache={LOCAL_CACHE_MIB}MiB")
    with evicting(cluster.folder.path):
        yield
