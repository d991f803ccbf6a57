"""The steps that `clusters create`, `clone`, `restore`, `backtrack` and `sql --at` share."""

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster.engine import parse_engine_name
from cluster.engines.software import parse_version
from launcher.data_directory import DataDirectory
from operations.clusters.catch_up import catch_up
from operations.clusters.creation import make_cluster, wait_for_new_cluster
from operations.clusters.software import described
from operations.clusters.temporary_clone import temporary_clone
from operations.deployment.access import connect
from operations.times import format_time, format_time_us, parse_time_us
from proto.capacity_pb2 import Capacity
from proto.clusters_pb2 import MakeClusterRequest
from proto.control_pb2 import Moment
from sixfold.clusters.upgrades import upgrade_clone
from sixfold.display.disabled import copy_object, print_disabled
from sixfold.display.output import console, json_result, print_lines
from sixfold.engines import writer_connection_lines
from volume.ids import MAIN_VOLUME


def clone_and_report(
    source: str,
    new: str,
    dir: Path,
    control: str | None,
    *,
    at: str | None = None,
    ttl_s: int = 0,
    capacity: Capacity | None = None,
    upgrade: str | None = None,
    script: str | None = None,
    no_wait: bool = False,
    as_json: bool,
) -> None:
    """Clone a cluster or a snapshot, wait until the clone serves, and print how to connect."""
    started_s, source = time.monotonic(), source or MAIN_VOLUME
    with json_result(as_json) as result, connect(dir, control) as client:
        if upgrade is not None:
            parse_version(parse_engine_name(described(client, source).engine), upgrade)
        catch_up(client, source, at)
        request = MakeClusterRequest(
            name=new,
            source=source,
            at=Moment(time_us=parse_time_us(at)),
            ttl_s=ttl_s,
            capacity=capacity,
            prepare_script=script,
        )
        if script is None:
            created = make_cluster(client, request)
            instance, time_us = created.instance, created.landed.time_us
        else:
            from sixfold.clusters.prepared_clones import prepare_clone  # other clones start sooner

            prepared = prepare_clone(client, request, dir, control, no_wait=no_wait)
            if no_wait:
                result |= prepared
                return
            instance, time_us = described(client, new).instance[0].name, prepared["time_us"]
        expiry_times = (
            [each.expires_s for each in client.clusters() if each.volume.name == new] if ttl_s else []
        )
        status = wait_for_new_cluster(client, instance, new, dir, control)
        if upgrade is not None:
            status = upgrade_clone(client, status, new, upgrade)
        restore_point, elapsed_s = format_time_us(time_us), time.monotonic() - started_s
        console.out(f"Created {new}, a clone of {source} as of {restore_point}, in {elapsed_s:.1f} s.")
        for expires_s in expiry_times:
            console.out(f"It will be deleted at {format_time(expires_s)}.")
        print_disabled(status)
        print_lines(writer_connection_lines(status, DataDirectory(dir)))
        result |= copy_object(new, time_us, status)


@contextmanager
def clone_at(source: str, at: str, dir: Path, control: str | None) -> Iterator[str]:
    """Yield the name of a running temporary clone, as of the time that the user typed."""
    with connect(dir, control) as client:
        catch_up(client, source, at)
        with temporary_clone(client, source, parse_time_us(at)) as clone:
            clone.wait(client, dir)
            if sys.stderr.isatty():
                print(f"Reading {source} as of {format_time_us(clone.time_us)}.", file=sys.stderr)
            yield clone.name
