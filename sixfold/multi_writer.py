"""Multi-writer clusters on the command line: the checks of `up --writers`, and the lines in `status`."""

from collections.abc import Sequence
from typing import Final

from rich.table import Table
from rich.text import Text

from clients.deployment.control_client import ControlClient
from cluster.deployment_spec import DeploymentSpec
from cluster.engine import EngineName
from cluster.errors import CommandFailed
from cluster.writer_group import INCOMPATIBLE_TABLES_MAX, MEMBERS_MAX, MEMBERS_MIN, MemberState
from proto import status_pb2 as pb
from proto.instance_pb2 import CheckTablesReply, CheckTablesRequest
from sixfold.display.output import new_table
from volume.errors import VolumeError
from volume.ids import MAIN_VOLUME

CHECK_TABLES_S_MAX: Final = 600.0
"""MySQL reads the definition of every column."""


def writers_of(spec: DeploymentSpec) -> int:
    return len(spec.group_addresses) or spec.first_writers


def check_writers(spec: DeploymentSpec, writers: int | None, readers: int) -> None:
    """Raise CommandFailed unless `main` can have this many writers and readers. None keeps the number of
    writers.
    """
    before, instances = writers_of(spec), len(spec.instances_of(MAIN_VOLUME))
    if (writers := writers or before) < before:
        raise CommandFailed(
            f"this cluster has {before} writers, and cannot shrink. `sixfold clone NEW` creates a copy"
            " with one writer"
        )
    if writers == 1:
        return
    if spec.engine is not EngineName.MYSQL:
        raise CommandFailed(
            f"{spec.engine.label} supports only one writer; for multi-writer, create a cluster with"
            " --engine mysql"
        )
    if writers < MEMBERS_MIN:
        raise CommandFailed(
            f"two writers have no majority when one fails: choose from {MEMBERS_MIN} to {MEMBERS_MAX}"
        )
    if readers >= writers:
        raise CommandFailed(
            "every instance of a multi-writer cluster also serves reads: omit --readers, or raise --writers"
        )
    if instances > writers:
        raise CommandFailed(
            f"each of the {instances} instances would become a writer: raise --writers, or `sixfold instances remove` first"
        )


def check_writers_on_machines(spec: DeploymentSpec, writers: int | None, *, exists: bool) -> None:
    """Raise CommandFailed unless `main` can have this many writers on several machines."""
    if spec.machine and writers not in (None, writers_of(spec)):
        raise CommandFailed(
            "on several machines, the first `up --listen` fixes the number of writers: omit --writers. To"
            " change it, restore a backup into a new data directory, and run `up --writers N` before --listen"
        )
    if exists and not spec.is_group and (writers or 1) > 1:
        raise CommandFailed("Neither step can be undone, so take them one by one: --writers, then --listen.")
    if (writers or writers_of(spec)) == 4:
        raise CommandFailed(
            "two of four writers would share a zone, and its loss would leave no majority: use --writers 5"
        )


def check_tables(client: ControlClient) -> None:
    """Raise CommandFailed unless multi-writer mode could modify every table of `main`, which still has one
    writer.
    """
    try:
        status = client.status()
        writer = next(
            (each for each in status.instances if each.id == status.writer and each.report.serves), None
        )
        if writer is None:
            raise CommandFailed(
                "Cannot check the tables for multi-writer mode: main is stopped or paused. Run `sixfold"
                " up`, then `sixfold clusters start main` or `sixfold up --no-gateway`, and try again."
            )
        problems = client.ask(
            CheckTablesRequest(), CheckTablesReply, CHECK_TABLES_S_MAX, address=writer.address
        ).problem
    except VolumeError as error:
        raise CommandFailed(f"Cannot check the tables for multi-writer mode: {error}") from error
    if problems:
        more = ["and possibly more"] if len(problems) >= INCOMPATIBLE_TABLES_MAX else []
        raise CommandFailed(
            f"Cannot add writers, because these tables would become read-only: {'; '.join([*problems, *more])}."
            " Start with a plain `sixfold up`, and give each table InnoDB, a primary key, and only"
            " foreign keys with RESTRICT or NO ACTION. Then try again."
        )


def writer_summary(status: pb.ClusterStatus) -> str:
    if status.HasField("writer_group"):
        return f"writers {' '.join(status.writer_group.writing) or 'none'}"
    return "paused" if status.paused else f"writer {status.writer or 'none'}"


def members_table(instances: Sequence[pb.Instance]) -> Table:
    table = new_table(
        "writer", "state", "version", "SQL", "connections", "apply queue", "conflicts", "last left group"
    )
    for each in instances:
        if not each.report.HasField("member"):
            table.add_row(each.id, Text(each.state, style="yellow"))
            continue
        member = each.report.member
        table.add_row(
            each.id,
            Text(member.state, style="green" if member.state == MemberState.ONLINE else "yellow"),
            each.report.engine_version,
            each.report.sql_address,
            *map(str, (each.report.connections, member.queued, member.conflicts)),
            Text(member.left_because or "-"),
        )
    return table
