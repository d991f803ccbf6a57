"""Prepares the key for a new cluster that must be encrypted, although its deployment is not."""

from typing import Final

from cluster.settings.stored_only import how_to_store_only
from control_plane.metadata.metadata import Metadata
from control_plane.state.event_log import with_warning
from control_plane.state.state import State
from runtime.encryption.cluster_key import ENCRYPT_ALL
from volume.errors import InvalidRequest

_FIELD: Final = "StorageEncrypted"


async def prepare_cluster_key(metadata: Metadata, name: str, now_s: float) -> None:
    """Create the key unless it exists. Raises InvalidRequest if some process could not read it."""
    state, key = await metadata.state(), metadata.cluster_key
    if key is None or state.machines or not all(each.machine for each in state.nodes):
        raise InvalidRequest(
            f"cannot encrypt {name}: the machines or containers of this deployment share no master key."
            f" Create the cluster without encryption, or {ENCRYPT_ALL}. {how_to_store_only(_FIELD)}"
        )
    is_new = not key.exists()
    if is_new and _has_encrypted_volumes(state):
        raise InvalidRequest(f"cannot encrypt {name}: {key.file} is missing; put a copy back")
    key.ensure()
    if is_new:
        message = (
            f"created a master key in {key.generated_master_file()}. Keep a copy in a safe place: without it,"
            " the encrypted clusters and their backups cannot be read"
        )
        await metadata.change(with_warning, name, now_s, message)


def _has_encrypted_volumes(state: State) -> bool:
    return any(each.encrypted for each in state.volumes())
