"""The control port's auth interceptor on a real socket: tokens, user ids, certificates and the audit log."""

import asyncio
import os
from contextlib import asynccontextmanager
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from unittest.mock import ANY

import pytest

from clients.access import RIGHTS
from clients.control import CONTROL
from clients.services import CLUSTERS
from cluster.security.roles import METHODS, AccessRole, Action, Principal, is_allowed
from control_plane.auth.audit import AuditedRequest
from control_plane.auth.authentication import authenticate
from control_plane.state import access_tokens
from control_plane.state.audit_entries import ENTRIES_MAX, AuditCategory, AuditEntry, with_entries
from control_plane.state.models.machines import Machine
from control_plane.state.models.pki import Pki
from control_plane.state.state import State
from proto import clusters_pb2, control_pb2
from proto import rights_pb2 as pb
from runtime.rpc.callers import Caller
from runtime.rpc.local_users import local_owners
from runtime.rpc.socket_transport import SocketTransport
from runtime.rpc.transport import Handlers
from tests.unit.control_plane.auth.intercepted_port import Port
from volume.errors import InvalidRequest, NotAllowed

_AT_OTHER_PORTS = {"Storage", "Instance", "Streams"}
_OWN = frozenset({os.geteuid()})
_STATUS, _FAILOVER = control_pb2.StatusRequest(), control_pb2.FailoverRequest(to="db2")


def test_every_method_of_the_control_port_has_an_action():
    files = (Path(pb.__file__).parent).glob("*_pb2.py")
    methods = {
        f"{service.name}/{method.name}"
        for file in files
        for service in import_module(f"proto.{file.stem}").DESCRIPTOR.services_by_name.values()
        for method in service.methods
        if service.name not in _AT_OTHER_PORTS and service.full_name.startswith("sixfold.")
    }
    assert methods and methods - METHODS.keys() == set(), (
        "give each method its action in cluster/security/roles.py"
    )


def test_each_role_includes_the_lower_ones():
    def actions(who):
        return {each.name for each in Action if is_allowed(who, each)} - {"GREET", "JOIN"}

    assert actions(Principal("")) == set()
    assert actions(Principal("a", AccessRole.LOOK)) == {"LOOK"}
    assert actions(Principal("a", AccessRole.OPERATE)) == {"LOOK", "USE", "MEET", "OPERATE"}
    assert actions(Principal("a", AccessRole.ADMINISTER)) == {
        "LOOK",
        "USE",
        "MEET",
        "OPERATE",
        "INSPECT",
        "ADMINISTER",
    }


@asynccontextmanager
async def serving(folder, owners=_OWN):
    port = Port(folder, owners)
    methods = [CONTROL.method(type(each)) for each in (_STATUS, _FAILOVER, control_pb2.GetVolumeRequest())]
    methods.append(CONTROL.method(control_pb2.ShutdownRequest))
    methods += map(CLUSTERS.method, (clusters_pb2.GetRecordsRequest, clusters_pb2.ChangeClusterRequest))
    handlers = port.guard.before(Handlers(dict.fromkeys(methods, port.handle)))
    server = await SocketTransport().serve("127.0.0.1:0", handlers)
    port.address = server.address
    try:
        yield port
    finally:
        await server.stop()
        await port.metadata.close()


async def test_a_refusal_changes_nothing_and_has_one_line(tmp_path):
    async with serving(tmp_path, owners=frozenset()) as port:
        looker, old = (
            await port.token("lea", AccessRole.LOOK),
            await port.token("old", AccessRole.ADMINISTER, 601),
        )
        gone, admin = (
            await port.token("gone", AccessRole.OPERATE),
            await port.token("ada", AccessRole.ADMINISTER),
        )
        await port.ask(pb.RevokeTokenRequest(name="gone"), admin)
        cases = [
            ("", _STATUS, "belongs to another user"),
            ("wrong", _STATUS, "does not belong to this deployment"),
            (old, _STATUS, "of old has expired"),
            (gone, _STATUS, "of gone was revoked"),
            (looker, _FAILOVER, "requires the role operator, but lea has the role viewer"),
            (looker, clusters_pb2.GetRecordsRequest(), "role operator"),
            (looker, clusters_pb2.GetRecordsRequest(prefix="arn:aws:secretsmanager:x"), "role operator"),
            (looker, pb.MakeTokenRequest(name="me", right="administer", lifetime_s=9), "role admin"),
            (looker, pb.ActForRequest(method=CONTROL.method(type(_FAILOVER))), "own processes"),
            (admin, pb.GetKeyRequest(), "own processes"),
        ]
        for count, (token, request, words) in enumerate(cases, 2):
            with pytest.raises(NotAllowed, match=words):
                await port.ask(request, token)
            assert len(lines := await port.lines()) == count and lines[-1][2] == "refused"
        assert port.reached == []
        assert port.registry.get_sample_value("sixfold_refusals_total", {"of": "stranger"}) == 4
        await port.ask(clusters_pb2.GetRecordsRequest(prefix="arn:aws:rds:"), looker)


async def test_the_answer_to_a_shutdown_does_not_wait_for_the_metadata(tmp_path):
    """By then the port is about to close, and so is etcd on the other machines."""
    async with serving(tmp_path) as port:
        await port.ask(control_pb2.ShutdownRequest())
        assert [each.result for each in (await port.metadata.state()).audit.values()] == ["begun"]
        assert await port.lines() == [(ANY, "Control/Shutdown", "done")]


async def test_the_next_control_plane_has_the_changes_but_no_secret(tmp_path):
    async with serving(tmp_path) as port:
        spec = pb.MakeTokenRequest(name="jane", right="operate", lifetime_s=60)
        made = await port.ask(spec, reply=pb.MakeTokenReply)
        settings = clusters_pb2.ChangeClusterRequest.Settings(all={"a": "hidden"})
        change = clusters_pb2.ChangeClusterRequest(name="a\nb", password="hidden", settings=settings)
        await port.ask(change, made.token)
        behalf = pb.Behalf(key_id=made.made.id, address="10.0.0.7", via="api")
        method = CONTROL.method(type(_FAILOVER))
        await port.ask(pb.ActForRequest(behalf=behalf, method=method, request=_FAILOVER.SerializeToString()))
        await port.ask(_STATUS, made.token)
        await port.ask(control_pb2.GetVolumeRequest())
        with pytest.raises(NotAllowed, match="jane has the role operator"):
            await port.ask(pb.ActForRequest(behalf=behalf, method=RIGHTS.method(pb.MakeTokenRequest)))
        with pytest.raises(InvalidRequest):
            await port.ask(pb.RevokeTokenRequest(name=made.token))
        await port.audit.store()
    stored = (tmp_path / "metadata.db").read_bytes()
    assert b"hidden" not in stored and made.token.encode() not in stored
    async with serving(tmp_path) as port:
        assert (await port.lines())[1:] == [
            ("jane", "Clusters/ChangeCluster name=a?b settings.all password", "done"),
            ("jane", "Control/Failover to=db2", "done"),
            ("jane", "Rights/MakeToken", "refused"),
            (ANY, "Rights/RevokeToken name=...", "failed"),
        ]


async def test_a_flood_of_refusals_takes_few_lines(tmp_path):
    async with serving(tmp_path) as port:
        storing = asyncio.create_task(port.audit.run())
        for number in range(2000):
            port.audit.refuse(
                AuditedRequest(Principal(""), f"10.0.0.{number % 200}", "", "connect"), "no certificate"
            )
        while not (stored := (await port.metadata.state()).audit):
            await asyncio.sleep(0.005)
        storing.cancel()
        assert len(stored) == 101 and sum(each.count for each in stored.values()) == 2000


def test_a_flood_evicts_only_its_own_lines():
    def line(room, who):
        return AuditEntry(0, room, who, "", "", "", "", "")

    first = {1: line(AuditCategory.CHANGES, "jane"), 2: line(AuditCategory.REFUSALS, "lea")}
    flood = {
        n: line(AuditCategory.CHANGES, "bot") if n % 2 else line(AuditCategory.UNAUTHENTICATED, str(n))
        for n in range(3, 4100)
    }
    kept = with_entries(first, flood)
    assert first.keys() < kept.keys() and 4099 in kept
    assert len(kept) == ENTRIES_MAX[AuditCategory.CHANGES] + ENTRIES_MAX[AuditCategory.UNAUTHENTICATED] + 1


def test_certificates_and_plain_callers_beyond_loopback(tmp_path):
    assert local_owners("0.0.0.0:5450", tmp_path) is None and 0 in local_owners("127.0.0.1:5450", tmp_path)
    secure = State(pki=Pki("", ""), machines=(Machine("m2", "az2", "", 0, removed=True),))
    mixed, plain = replace(secure, pki=Pki("", "", accepts_plain=True)), Caller("10.0.0.1:1")
    tls = replace(plain, is_encrypted=True)

    def right(caller, state):
        return authenticate(caller, state, None, 0).right

    assert (
        right(plain, State()) == right(plain, mixed) == right(replace(tls, name="m1"), secure) == "administer"
    )
    assert right(plain, secure) is right(tls, mixed) is right(replace(tls, name="m2"), secure) is None


def test_tokens_have_limits():
    for name, lifetime_s in (("", 1), ("a b", 1), ("a", 0), ("a", access_tokens.LIFETIME_S_MAX + 1)):
        with pytest.raises(InvalidRequest):
            access_tokens.new_token("s", name, AccessRole.LOOK, lifetime_s, 0)
    full = tuple(
        access_tokens.new_token(str(n), "a", AccessRole.LOOK, 9, 0) for n in range(access_tokens.TOKENS_MAX)
    )
    with pytest.raises(InvalidRequest, match="revoke one"):
        access_tokens.with_token(full, access_tokens.new_token("s", "b", AccessRole.LOOK, 9, 8))
    assert len(
        access_tokens.with_token(full, access_tokens.new_token("s", "b", AccessRole.LOOK, 9, 9))
    ) == len(full)
