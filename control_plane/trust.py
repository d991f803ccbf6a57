"""The control plane as the cluster's certificate authority."""

from collections.abc import Iterable
from dataclasses import replace

from control_plane.decisions.state import State
from control_plane.decisions.trust import Trust
from control_plane.metadata.metadata import Metadata
from runtime.tls import AUTHORITY_KEY_FILE, Tls
from volume.errors import InvalidRequest


async def adopt_authority(metadata: Metadata, tls: Tls | None) -> None:
    """Move a new authority's key from the TLS folder into the metadata. Raises InvalidRequest."""
    if tls is None:
        return
    path, state = tls.folder / AUTHORITY_KEY_FILE, await metadata.state()
    if state.trust is None and path.exists():
        trust = Trust(tls.authority, path.read_text(), tls.policy.accepts_plain)
        state = await metadata.change(lambda state: replace(state, trust=state.trust or trust))
    if state.trust is None or state.trust.authority != tls.authority:
        raise InvalidRequest(f"the certificates in {tls.folder} are not of this cluster")
    path.unlink(missing_ok=True)


def certify(
    state: State, request: str, name: str, hosts: Iterable[str], now: float, *, is_engine: bool = False
) -> str:
    """A certificate for the machine of this name. Raises InvalidRequest."""
    from runtime.certificates import Authority, sign  # large, and a cluster on loopback never needs it

    if state.trust is None:
        raise InvalidRequest("this cluster has no certificates: start it with `sixfold up --listen ADDRESS`")
    authority = Authority(state.trust.authority, state.trust.key)
    return sign(authority, request, name, hosts, now, is_engine=is_engine)
