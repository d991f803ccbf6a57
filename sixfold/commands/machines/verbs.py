"""Manage the machines of a deployment.

Example:
    sixfold machines
    sixfold machines invite
"""

import json
from dataclasses import replace
from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

from clients.as_json import json_object
from clients.deployment.cluster_status import status_of
from clients.rolling_upgrade import mark_safe_to_stop
from cluster.deployment_spec import MachineSpec
from cluster.errors import CommandFailed
from proto import machines_pb2 as pb
from runtime.data_directory import DataDirectory
from sixfold.commands.machines.join import ensure_joined
from sixfold.commands.machines.leave import machine_named, remove_machine
from sixfold.commands.machines.service import (
    check_can_change,
    install_unit,
    parse_unit_name,
    remove_unit,
    unit_of,
)
from sixfold.commands.machines.take_over import take_over_control
from sixfold.display.machine_status import machines_table, metadata_line
from sixfold.display.output import confirm, console, json_result, print_json, text_output
from sixfold.display.status import status_object
from sixfold.local.launch import run
from sixfold.local.master_key import MasterKeyCommand, key_source
from sixfold.local.options import Api, CacheDir, Detach, Dns, MySql, Postgres, engine_options
from sixfold.local.systemd import UNITS
from sixfold.local.up_options import check_json_detaches
from sixfold.options import DEFAULT_DIR, AsJson, Cluster, Deployment, Dir, Yes
from sixfold.parsing.hosts import own_address, parse_address, parse_zone
from volume.ids import MAIN_VOLUME
from volume.quorum import one_copy_refusal

Zone = Annotated[
    str | None,
    typer.Option(
        "--az",
        parser=parse_zone,
        metavar="AZ",
        help="This machine's zone: az1, az2 or az3. Required without --replace.",
    ),
]
NoReader = Annotated[
    bool,
    typer.Option(
        "--no-reader", help="Add no reader. A new instance then replaces a writer whose machine is lost."
    ),
]
Replaces = Annotated[
    str,
    typer.Option(
        "--replace",
        metavar="MACHINE",
        help="Remove this permanently lost machine, and join its zone. Needs an administrator's access"
        " token instead of a join token.",
    ),
]
OtherMachine = Annotated[
    str,
    typer.Argument(
        metavar="ADDRESS", help="A running machine with a control plane, such as the first machine."
    ),
]
OwnAddress = Annotated[
    str | None,
    typer.Option(
        metavar="ADDRESS", help="This machine's address. Default: the one that routes to the other machine."
    ),
]
OwnName = Annotated[
    str, typer.Option("--name", metavar="NAME", help="This machine's name. Default: m2, m3, ...")
]
TokenFile = Annotated[
    Path | None, typer.Option(metavar="FILE", help="Read the join token from this file; - is standard input.")
]
KeyFile = Annotated[
    Path | None, typer.Option(metavar="FILE", help="The master key, if the deployment is encrypted.")
]
Lost = Annotated[
    bool,
    typer.Option(
        "--lost",
        help="The machine is permanently lost: remove it without draining, even if it is the last"
        " of its zone.",
    ),
]
TemporaryNodes = Annotated[
    bool,
    typer.Option(
        "--temporary-nodes",
        help="Allow removing the last machine of a zone. Other machines then run temporary storage"
        " nodes for that zone.",
    ),
]


def list_(deployment: Deployment, as_json: AsJson = False) -> None:
    """List the machines, with their zone, state and version.

    Example:
        sixfold machines list
    """
    with deployment.connect() as client:
        status = mark_safe_to_stop(client.status())
    if as_json:
        print_json([json_object(each) for each in status.machines])
    elif status.machines:
        console.print(machines_table(status.machines))
        console.out(metadata_line(status.metadata))
    elif status.copies == 1:
        console.out(
            "This deployment keeps one copy. Machines can join it after `sixfold nodes set --copies 3`."
        )
    else:
        console.out(
            "This deployment listens only on loopback. `sixfold up --listen ADDRESS` lets machines join."
        )


def invite(deployment: Deployment, as_json: AsJson = False) -> None:
    """Print a single-use join token for a new machine. It expires after an hour.

    Example:
        sixfold machines invite
    """
    if deployment.control is None and (spec := deployment.data_dir.load()).machine is None:
        raise CommandFailed(
            one_copy_refusal("let a machine join")
            if spec.copies == 1
            else "this deployment listens only on loopback: run `sixfold up --listen ADDRESS` to let machines join"
        )
    with deployment.connect() as client:
        token = client.ask(pb.MakeJoinTokenRequest(), pb.MakeJoinTokenReply).token
    typer.echo(json.dumps({"token": token}) if as_json else token)


def join(
    address: OtherMachine,
    az: Zone = None,
    replaces: Replaces = "",
    no_reader: NoReader = False,
    dir: Dir = DEFAULT_DIR,
    listen: OwnAddress = None,
    name: OwnName = "",
    token_file: TokenFile = None,
    detach: Detach = False,
    postgres: Postgres = None,
    mysql: MySql = None,
    api: Api = None,
    dns: Dns = None,
    cache_dir: CacheDir = None,
    master_key_file: KeyFile = None,
    master_key_command: MasterKeyCommand = None,
    as_json: AsJson = False,
) -> None:
    """Join this machine to a deployment, and start it.

    It prompts for a token from `sixfold machines invite`, unless
    --token-file or SIXFOLD_TOKEN provides one. If the data directory has
    already joined, it only starts the machine.

    Example:
        sixfold machines join 10.0.0.1 --az az2 --detach
    """
    if not (az or replaces):
        raise typer.BadParameter("specify this machine's zone: az1, az2 or az3", param_hint="--az")
    check_json_detaches(as_json=as_json, detach=detach)
    folder, other = DataDirectory(dir), parse_address(address)
    host = listen and own_address(parse_address(listen).host)
    master = key_source(master_key_file, master_key_command)
    with text_output(as_json=as_json):
        spec = MachineSpec(name, az or "", host or "")
        ensure_joined(folder, other, spec, token_file, master, replaces, no_reader=no_reader)
        run(
            dir,
            replace(
                engine_options(None, postgres, mysql),
                listen=host,
                az=az,
                api=api,
                dns=dns,
                cache_dir=cache_dir,
            ),
            detach=detach,
        )
    if as_json:
        print_json(status_object(status_of(folder, brief=False)))


def remove(
    deployment: Deployment,
    name: Annotated[
        str | None, typer.Argument(metavar="MACHINE", help="Its name or address. Default: this machine.")
    ] = None,
    lost: Lost = False,
    temporary_nodes: TemporaryNodes = False,
    yes: Yes = False,
    cluster: Cluster = MAIN_VOLUME,
    as_json: AsJson = False,
) -> None:
    """Remove a machine from its deployment.

    Its segments and instances first move to other machines, without downtime.

    Example:
        sixfold machines remove m3 --lost
    """
    folder = deployment.data_dir
    own = None if deployment.control else folder.load().machine
    with json_result(as_json) as result, deployment.connect() as client:
        found = client.status(cluster)
        result["removed"] = machine = machine_named(name, own, found)
        if lost:
            confirm(f"The copies on {machine} will be given up, and it cannot return with its data.", yes=yes)
        request = pb.LeaveRequest(machine=machine, temporary_nodes=temporary_nodes or lost, lost=lost)
        remove_machine(client, request, found, folder if own and own.name == machine else None)


def take_over(
    lost: Annotated[
        list[str],
        typer.Argument(metavar="LOST_MACHINE...", help="The other machines that had a control plane."),
    ],
    dir: Dir = DEFAULT_DIR,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Continue with only this control plane, after the others are lost for good.

    The lost machines are removed. They must never start again with their data
    directories.

    Example:
        sixfold machines take-over m2 m3
    """
    with json_result(as_json, removed=lost) as result:
        result["leader"] = take_over_control(dir, lost, yes=yes)


class Action(StrEnum):
    """What to do with the unit."""

    INSTALL = "install"
    PRINT = "print"
    REMOVE = "remove"


def service(
    action: Annotated[Action, typer.Argument(metavar="ACTION", help="install, print or remove.")],
    dir: Dir = DEFAULT_DIR,
    name: Annotated[
        str, typer.Option("--name", parser=parse_unit_name, metavar="NAME", help="Name of the unit.")
    ] = "sixfold",
    as_json: AsJson = False,
) -> None:
    """Run a deployment as a systemd service, which starts at boot.

    `install` writes the unit, enables it and starts it. `remove` stops it
    and deletes the unit; the data is kept. Both need root. `print` only shows
    the unit.

    The service runs as the owner of the data directory, and never creates a
    deployment: run `sixfold up` or `sixfold machines join` as that user first.

    Example:
        sudo sixfold machines service install --dir /srv/sixfold
    """
    folder, unit = DataDirectory(dir), UNITS / f"{name}.service"
    with json_result(as_json, file=str(unit)) as result:
        if action is Action.PRINT:
            result["text"] = text = unit_of(folder)
            print(text, end="")
            return
        check_can_change(unit)
        if action is Action.INSTALL:
            install_unit(folder, unit)
        else:
            remove_unit(unit)
