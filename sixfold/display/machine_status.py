"""The machines' lines in `status`, `top` and `up`."""

from collections.abc import Sequence
from typing import Final

from rich.table import Table
from rich.text import Text

from cluster.routing.ports import BASE_PORT, BASE_PORTS, CONTROL_PORT
from cluster.states import LossCost, MachineState
from operations.text import counted
from proto import status_pb2 as pb
from runtime.network.addresses import address_at, host_and_port
from sixfold.display.output import new_table
from volume.quorum import COPIES

_COSTS: Final[dict[str, str]] = {
    LossCost.CONTROL: "failover, repair and commands are unavailable until it returns; a writer on another machine keeps running",
    LossCost.COMMITS: "commits block until it returns, or until its copies are replaced",
    LossCost.DATA: "the database stops, and if its disk is lost, only a backup has the data",
}
_SHORT_COSTS: Final[dict[str, str]] = {
    LossCost.CONTROL: "the control plane",
    LossCost.COMMITS: "commits",
    LossCost.DATA: "the database",
}
_COLOURS: Final[dict[str, str]] = {
    MachineState.RUNNING: "green",
    MachineState.JOINING: "yellow",
    MachineState.LEAVING: "cyan",
}


def machines_table(machines: Sequence[pb.Machine]) -> Table:
    table = new_table("machine", "az", "address", "state", "version", "segments", "its loss stops", "")
    for each in machines:
        notes = ["control plane" if each.runs_control else "", _to_move(each)]
        table.add_row(
            Text(each.name),
            each.az,
            each.host,
            Text(each.state, style=_COLOURS.get(each.state, "red")),
            Text(each.version),
            str(each.segments),
            _SHORT_COSTS.get(each.loss_costs, each.loss_costs),
            "; ".join(filter(None, notes)),
        )
    return table


def metadata_line(lines: pb.MetadataStatus) -> str:
    *others, last = lines.members or ["no machine"]
    members = f"{', '.join(others)} and {last}" if others else last
    if lines.store != "etcd":
        return f"metadata: SQLite, only on {members}. It moves to etcd once three machines have joined."
    joining = "".join(f"; {each} is catching up" for each in lines.joining)
    return f"metadata: etcd on {members}; {lines.leader} leads{joining}"


def _to_move(machine: pb.Machine) -> str:
    counts = {"segment": machine.segments_to_move, "instance": machine.instances_to_move}
    left = " and ".join(counted(count, what) for what, count in counts.items() if count)
    return f"{left} to move" if left else ""


def conflict_notes(status: pb.ClusterStatus) -> list[Text]:
    """Return warnings about addresses of this deployment that another deployment uses or claims."""
    lines = []
    for host in status.foreign_hosts:
        name = next(
            (it.name for it in status.machines if it.host == host and it.state != MachineState.LOST), ""
        )
        advice = (
            f"To replace it, run `sixfold machines remove {name} --lost` here, which prints the next steps."
            if name
            else "No control plane is responding: start the other machines. If that machine had the"
            " only one, restore a backup."
        )
        lines.append(
            f"Another deployment has answered at {host}, the address of {name or 'one of our machines'}. That machine"
            " has probably lost its data directory, and `sixfold up` has created an empty database there."
            f" Stop its service, or run `sixfold down` there, so that no client writes to it. {advice}"
        )
    if status.claimed_by:
        lines.append(
            f"{' and '.join(status.claimed_by)}: a member of another deployment says that one of our addresses is its"
            " own. This cannot be verified, so nothing was stopped. If `sixfold status` there says the same, clients of"
            " that deployment may be writing to this one."
        )
    return [Text(line, style="red") for line in lines]


def replacement_advice(lost: pb.Machine, status: pb.ClusterStatus) -> list[str]:
    """Return the steps for replacing a machine after `machines remove --lost`."""
    others = [
        each for each in status.machines if each.name != lost.name and each.state == MachineState.RUNNING
    ]
    host = next((each.host for each in others if each.runs_control), "ADDRESS")
    control = next((each.address for each in status.processes if each.role == "control"), "")
    base_port = host_and_port(control)[1] - CONTROL_PORT if control else BASE_PORT
    address = host if base_port in BASE_PORTS.values() else address_at(host, base_port)
    lines = [
        "To replace it, at the same address or another one:",
        "  sixfold machines invite    # here: prints a token",
        f"  sixfold machines join {address} --az {lost.az} --detach    # on the new machine, in an empty data directory",
    ]
    if all(each.az != lost.az for each in others):
        lines.append(f"Until then, other machines hold the copies of {lost.az}.")
    return lines


def machine_notes(machines: Sequence[pb.Machine], copies: int = COPIES) -> list[Text]:
    notes = []
    for each in machines:
        if each.state == MachineState.SILENT:
            line = (
                f"{each.name} is unreachable. Start it with `sixfold up` on that machine. If it is"
                f" permanently lost, run `sixfold machines remove {each.name} --lost`."
            )
            notes.append(Text(line, style="red"))
            continue
        if zones := sorted(set(each.stands_in_for) - {other.az for other in machines}):
            line = (
                f"{each.name} runs temporary storage nodes for {' and '.join(zones)}, until a machine"
                " joins there."
            )
            notes.append(Text(line, style="yellow"))
        if moving := _to_move(each):
            notes.append(Text(f"{each.name} still has {moving} to other machines.", style="cyan"))
        if each.master_key and len({other.master_key for other in machines} - {""}) > 1:
            line = (
                f"{each.name} has the master key {each.master_key}, but other machines do not: run"
                " `sixfold security rotate-key` on those that have the old key."
            )
            notes.append(Text(line, style="yellow"))
        if cost := _COSTS.get(each.loss_costs):
            left = (
                f", {each.copies_without} of {copies} copies remain"
                if each.loss_costs != LossCost.CONTROL
                else ""
            )
            notes.append(Text(f"If {each.name} is lost{left}: {cost}.", style="yellow"))
    return notes
