"""The responses of the deployment's DNS server."""

from dataclasses import replace

import dns.flags
import dns.message
import dns.rcode
import pytest

from cluster.routing.endpoint import Target
from endpoints.dns_server import TTL_S, addresses_of, answer

_TARGETS = [
    Target("db1", "10.0.0.1:5440", writes=True, serves=True),
    Target("db2", "10.0.0.2:5440", writes=False, serves=True),
    Target("db3", "10.0.0.3:5440", writes=False, serves=False),
    Target("blog-db1", "10.0.0.4:5481", writes=True, serves=True, cluster="blog"),
    Target("Blog-db1", "10.0.0.5:5481", writes=True, serves=True, cluster="Blog"),
    Target("cluster", "10.0.0.8:5481", writes=False, serves=True, cluster="shop"),
    Target("reader", "10.0.0.9:5481", writes=True, serves=True, cluster="shop"),
    Target("a", "10.0.0.6:5481", writes=True, serves=True, cluster="group"),
    Target("b", "10.0.0.7:5481", writes=True, serves=False, cluster="group"),
]


@pytest.mark.parametrize(
    ("name", "addresses"),
    [
        ("cluster.sixfold.", ["10.0.0.1"]),
        ("reader.sixfold.", ["10.0.0.2"]),
        ("DB3.sixfold.", ["10.0.0.3"]),
        ("db9.sixfold.", None),
        ("a.db1.sixfold.", None),
        ("sixfold.", []),
        ("cluster.blog.sixfold.", ["10.0.0.4"]),
        ("reader.blog.sixfold.", ["10.0.0.4"]),
        ("blog-db1.blog.sixfold.", ["10.0.0.4"]),
        ("db1.blog.sixfold.", None),
        ("blog.sixfold.", []),
        ("cluster.other.sixfold.", None),
        ("cluster.group.sixfold.", ["10.0.0.6"]),
        ("cluster.shop.sixfold.", ["10.0.0.9"]),
        ("reader.shop.sixfold.", ["10.0.0.8"]),
        ("cluster--instance.shop.sixfold.", ["10.0.0.8"]),
        ("reader--instance.shop.sixfold.", ["10.0.0.9"]),
    ],
)
def test_a_name_leads_to_instances(name: str, addresses: list[str] | None) -> None:
    reply = answer(dns.message.make_query(name, "A").to_wire(), _TARGETS)
    assert reply is not None
    found = dns.message.from_wire(reply)
    assert (found.rcode() == dns.rcode.NXDOMAIN) == (addresses is None)
    assert [item.to_text() for each in found.answer for item in each] == (addresses or [])
    assert all(each.ttl == TTL_S for each in found.answer)


@pytest.mark.parametrize(
    ("address", "kind", "records"),
    [
        ("[fd00::1]:5432", "AAAA", ["AAAA fd00::1"]),
        ("[fd00::1]:5432", "A", []),
        ("10.0.0.1:5432", "AAAA", []),
        ("db.example.org:5432", "A", ["CNAME db.example.org."]),
    ],
)
def test_a_record_has_the_type_of_the_instances_address(address: str, kind: str, records: list[str]) -> None:
    writer = replace(next(each for each in _TARGETS if each.writes), sql=address)
    reply = dns.message.from_wire(answer(dns.message.make_query("cluster.sixfold", kind).to_wire(), [writer]))
    assert reply.rcode() == dns.rcode.NOERROR
    assert [f"{item.rdtype.name} {item}" for each in reply.answer for item in each] == records


def test_garbage_gets_no_response() -> None:
    assert answer(b"noise", _TARGETS) is None


@pytest.mark.parametrize("name", ["example.org.", "cluster.sixfold.org.", "notsixfold.", "."])
def test_a_foreign_name_is_refused(name: str) -> None:
    reply = dns.message.from_wire(answer(dns.message.make_query(name, "A").to_wire(), _TARGETS))
    assert reply.rcode() == dns.rcode.REFUSED
    assert not reply.flags & dns.flags.AA


def test_the_readers_name_leads_to_the_writer_only_without_readers() -> None:
    assert addresses_of("reader.sixfold", [_TARGETS[0], _TARGETS[2]]) == []
    assert addresses_of("reader.sixfold", [_TARGETS[0]]) == ["10.0.0.1"]
