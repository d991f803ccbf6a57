"""A DNS server for the names of the clusters. Answers are valid for 5 s, so clients soon find a new writer.

cluster.sixfold        the writer of main
reader.sixfold         its readers; the writer in a cluster without readers
db1.sixfold            its instance db1
cluster.blog.sixfold   the writer of the cluster blog, and so on
"""

import asyncio
import random
import time
from collections.abc import Callable, Sequence
from ipaddress import ip_address
from typing import Final, cast

import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.rcode
import dns.rdataclass
import dns.rdatatype
import dns.rrset

from clients.faults import EffectCounter
from cluster.routing.endpoint import DOMAIN, Target, domain_of, label_of
from endpoints.balancing import is_stale, readers_or_writer
from runtime.network.addresses import host_and_port

TTL_S: Final = 5

_OnMisled = Callable[[str], None]
"""Is called with a cluster whose stale name has led a client to a reader."""


def addresses_of(
    name: str, targets: Sequence[Target], on_misled: _OnMisled = lambda _: None
) -> list[str] | None:
    """Return the hosts of a name; None if no cluster has this name."""
    name = name.lower().rstrip(".")
    host, _, domain = name.partition(".")
    of_cluster = [each for each in targets if domain and domain_of(each.cluster) == domain]
    if not of_cluster and domain != DOMAIN:
        return [] if name == DOMAIN else None
    if host == "cluster" and of_cluster and is_stale(of_cluster[0].cluster, of_cluster, time.time()):
        chosen = readers_or_writer(of_cluster)
        if chosen and not chosen[0].writes:
            on_misled(chosen[0].cluster)
    elif host == "cluster":
        writers = [each for each in of_cluster if each.writes]
        chosen = [each for each in writers if each.serves] or writers
    elif host == "reader":
        chosen = readers_or_writer(of_cluster)
    elif not (chosen := [each for each in of_cluster if label_of(each.id).lower() == host]):
        # NXDOMAIN for a cluster's domain would deny all names below it.
        return [] if any(domain_of(each.cluster) == name for each in targets) else None
    return [host_and_port(each.sql)[0] for each in chosen]


def answer(question: bytes, targets: Sequence[Target], on_misled: _OnMisled = lambda _: None) -> bytes | None:
    """Return the reply to a DNS request, or None if the bytes are not a request."""
    try:
        asked = dns.message.from_wire(question)
    except dns.exception.DNSException:
        return None
    if asked.flags & dns.flags.QR or not asked.question:
        return None
    reply = dns.message.make_response(asked)
    about = asked.question[0]
    if about.rdclass != dns.rdataclass.IN or not about.name.is_subdomain(dns.name.from_text(DOMAIN)):
        # After REFUSED, a resolver asks its next server. It would accept NXDOMAIN as final.
        reply.set_rcode(dns.rcode.REFUSED)
        return reply.to_wire()
    reply.flags |= dns.flags.AA
    found = addresses_of(about.name.to_text(), targets, on_misled)
    if found is None:
        reply.set_rcode(dns.rcode.NXDOMAIN)
    elif found:
        random.shuffle(found)  # clients take the first one
        if _record_type(found[0]) is dns.rdatatype.CNAME:  # a name has at most one alias
            alias = found[0].rstrip(".") + "."
            reply.answer.append(dns.rrset.from_text(about.name, TTL_S, "IN", "CNAME", alias))
        elif about.rdtype in (dns.rdatatype.A, dns.rdatatype.AAAA) and (
            addresses := [each for each in found if _record_type(each) is about.rdtype]
        ):
            reply.answer.append(dns.rrset.from_text_list(about.name, TTL_S, "IN", about.rdtype, addresses))
    return reply.to_wire()


def _record_type(host: str) -> dns.rdatatype.RdataType:
    try:
        return dns.rdatatype.A if ip_address(host).version == 4 else dns.rdatatype.AAAA
    except ValueError:
        return dns.rdatatype.CNAME


class NameServer(asyncio.DatagramProtocol):
    """The UDP server that answers DNS requests for the current instances."""

    def __init__(self, targets: Callable[[], Sequence[Target]], effects: EffectCounter) -> None:
        self._effects = effects
        self._targets = targets
        self._transport: asyncio.DatagramTransport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.DatagramTransport, transport)

    def datagram_received(self, data: bytes, address: tuple[str, int]) -> None:
        if (
            reply := answer(data, self._targets(), lambda it: self._effects.add(stale_cluster=it))
        ) is not None:
            self._transport.sendto(reply, address)
