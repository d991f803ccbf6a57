"""The address of a machine's DNS server, which cluster.json keeps as an option of the endpoints process."""

import socket
from dataclasses import replace
from typing import Final

from cluster.deployment_spec import DeploymentSpec, ProcessSpec
from cluster.errors import CommandFailed
from cluster.processes import DesiredState
from runtime.network.addresses import host_and_port

_OPTION: Final = "--names="
_UNASSIGNED: Final = ProcessSpec("endpoints", "endpoints", "", "", "", wanted=DesiredState.STOPPED)
"""Holds the option on a machine that has joined, until its first assignment starts the process."""


def dns_address(spec: DeploymentSpec) -> str:
    options = (option for each in spec.of_role("endpoints") for option in each.options)
    return next((each.removeprefix(_OPTION) for each in options if each.startswith(_OPTION)), "")


def with_dns(spec: DeploymentSpec, address: str | None) -> DeploymentSpec:
    """Return the spec with a DNS server at this address. None keeps the address, and "" removes the server."""
    if address in (None, dns_address(spec)):
        return spec
    before = next(iter(spec.of_role("endpoints")), _UNASSIGNED)
    options = [each for each in before.options if not each.startswith(_OPTION)]
    options += [f"{_OPTION}{address}"] if address else []
    return spec.without(before.id).with_process(replace(before, options=tuple(options)))


def check_dns(before: DeploymentSpec, address: str | None) -> None:
    """Raise CommandFailed if a DNS server cannot listen at a new address, so that only a valid one is saved."""
    if not address or address == dns_address(before):
        return
    with socket.socket(
        socket.AF_INET6 if address.count(":") > 1 else socket.AF_INET, socket.SOCK_DGRAM
    ) as probe:
        try:
            probe.bind(host_and_port(address))
        except OSError as error:
            raise CommandFailed(
                f"cannot serve DNS on {address}: {error.strerror}. Choose another address or port with --dns"
            ) from error
