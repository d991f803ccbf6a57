"""Builds a deployment on several hosts with the documented commands."""

from collections.abc import Sequence

from tests.harness.hosts import Host, poll_until


def create_deployment(first: Host, *options: str) -> str:
    """Start a deployment on its first host. Returns the password."""
    first.must("up", "--detach", "--listen", first.address, "--az", "az1", *options)
    return (first.folder / "password").read_text().strip()


def join(first: Host, new: Host, az: str, *options: str) -> str:
    token = first.must("machines", "invite").strip()
    return new.must(
        "machines", "join", first.address, "--az", az, "--detach", *options, env={"SIXFOLD_TOKEN": token}
    )


def is_settled(host: Host, machines: int) -> bool:
    """All machines run, and nothing is left to move."""
    status = host.status()
    rows = status.get("machines", [])
    zones = {each["az"] for each in rows}
    return len(rows) == machines and all(
        each["state"] == "running"
        and not (each["segments_to_move"] or each["instances_to_move"] or zones & set(each["stands_in_for"]))
        for each in rows
    )


def grow(hosts: Sequence[Host], *up_options: str, join_options: Sequence[str] = ()) -> str:
    """One host a zone. Returns the password once all copies are in their places."""
    password = create_deployment(hosts[0], *up_options)
    for number, host in enumerate(hosts[1:], 1):
        join(hosts[0], host, f"az{number % 3 + 1}", *join_options)
    poll_until(lambda: is_settled(hosts[0], len(hosts)), "the copies to move")
    return password
