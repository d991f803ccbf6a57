"""The control plane as the deployment's certificate authority (CA).

runtime/tls/certificates.py is imported lazily: it is large, and a loopback deployment never needs it.
"""

import time
from collections.abc import Iterable
from dataclasses import replace

from control_plane.metadata.metadata import Metadata
from control_plane.state.models.pki import Pki, RotationStep
from control_plane.state.state import State
from runtime.network.addresses import host_and_port
from runtime.rpc.socket_transport import SocketTransport
from runtime.tls.directory import (
    AUTHORITY_KEY_FILE,
    CERTIFICATE_FILE,
    Policy,
    Tls,
    write_atomically,
    write_policy,
)
from volume.errors import InvalidRequest


async def adopt_ca(metadata: Metadata, tls: Tls | None) -> None:
    """Move a new CA's key from the TLS directory into the metadata, and bring that directory up to date.

    So this machine has a valid certificate, however long the deployment was stopped. Raises InvalidRequest.
    """
    state = await metadata.state()
    if tls is None:
        if state.pki is not None and not state.pki.accepts_plain:
            raise InvalidRequest("this deployment requires TLS: start its control plane with --tls")
        return
    if (path := tls.folder / AUTHORITY_KEY_FILE).exists():
        pki = Pki(tls.authority, path.read_text(), tls.policy.accepts_plain)
        state = await metadata.change(lambda state: replace(state, pki=state.pki or pki))
    if state.pki is None or state.pki.authority not in tls.authority:
        raise InvalidRequest(f"the certificates in {tls.folder} belong to another deployment")
    path.unlink(missing_ok=True)
    write_policy(tls.folder, policy_of(state))
    own = tls.folder / CERTIFICATE_FILE
    if certificate := renewed(state, own.read_text(), name_of(tls), time.time()):
        write_atomically(own, certificate)


def name_of(tls: Tls) -> str:
    """Return the name in the certificate of this TLS directory."""
    from runtime.tls.certificates import name_in

    return name_in((tls.folder / CERTIFICATE_FILE).read_text())


def pki_of(state: State) -> Pki:
    if state.pki is None:
        raise InvalidRequest(
            "this deployment has no certificates: `sixfold up --listen ADDRESS` creates them"
        )
    return state.pki


def trusted_cas(state: State) -> str:
    """Return the content of authority.crt: the CA that signs, and during a rotation the other one."""
    return pki_of(state).authority + (state.rotation.authority if state.rotation else "")


def trusted_etcd_cas(state: State) -> str:
    return state.etcd.authority + (state.rotation.etcd_authority if state.rotation else "")


def policy_of(state: State) -> Policy:
    if state.pki is None:
        return Policy(accepts_plain=True)
    removed = {*state.pki.revoked, *(each.name for each in state.machines if each.removed)}
    hosts = {each.host for each in state.machines if not each.removed} or {
        host_and_port(each.address)[0] for each in state.endpoints
    }
    return Policy(state.pki.accepts_plain, tuple(sorted(removed)), tuple(sorted(hosts)))


def is_open_to_all(state: State, listen: str) -> bool:
    """Can other hosts connect without a certificate or token? `listen` is the control plane's address."""
    host = host_and_port(listen)[0]
    return policy_of(state).accepts_plain and not (host in ("localhost", "::1") or host.startswith("127."))


def certify(
    state: State, request: str, name: str, hosts: Iterable[str], now: float, *, is_engine: bool = False
) -> str:
    """Issue a certificate for the machine or engine of this name. Raises InvalidRequest."""
    from runtime.tls.certificates import CertificateAuthority, sign

    pki = pki_of(state)
    return sign(CertificateAuthority(pki.authority, pki.key), request, name, hosts, now, is_engine=is_engine)


def renewed(state: State, certificate: str, name: str, now: float) -> str:
    """Return a renewal of the machine's certificate, or "" if none is due yet. Raises InvalidRequest."""
    from runtime.tls.certificates import CertificateAuthority, renew

    if state.rotation is not None and state.rotation.step is RotationStep.ISSUE:
        return ""  # the certificate may be from the old CA, and the machine is about to replace it
    pki = pki_of(state)
    return renew(CertificateAuthority(pki.authority, pki.key), certificate, name, now)


class RegionTransport(SocketTransport):
    """The transport to other regions.

    They do not trust our CA, so each is called with a token, or without TLS.
    """

    def __init__(self, metadata: Metadata) -> None:
        super().__init__()
        self._metadata = metadata
        self._by_token: dict[str, SocketTransport] = {}

    async def call(self, address: str, method: str, request: bytes, *, timeout_s: float) -> bytes:
        tokens = {each.control: each.token for each in (await self._metadata.state()).region_tokens}
        for replaced in [self._by_token.pop(each) for each in self._by_token.keys() - tokens.values()]:
            await replaced.close()
        if (token := tokens.get(address)) is None:
            return await super().call(address, method, request, timeout_s=timeout_s)
        if token not in self._by_token:
            self._by_token[token] = SocketTransport(token=token)
        return await self._by_token[token].call(address, method, request, timeout_s=timeout_s)

    async def close(self) -> None:
        for transport in self._by_token.values():
            await transport.close()
        await super().close()
