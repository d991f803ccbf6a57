"""The names that are stored, or sent to processes of other releases, must not change.

Records are stored by the names of their fields and the values of their enums, and errors travel by class name.
wire_names.txt lists those names. The class names of records are not stored, so the list does not contain them.
After adding a name, run `python -m tests.unit.test_wire_names`, which extends the list and never shortens it.
"""

from collections.abc import Iterator
from dataclasses import fields, is_dataclass
from enum import Enum
from pathlib import Path
from typing import Any, get_args, get_type_hints

from backup.chunks import ChunkHeader
from backup.contents import BackupIndex, BaseBackup
from backup.restore_plan import GroupRestorePlan
from control_plane.state.clock_history import ClockHistory
from control_plane.state.state import State
from db_instance.engines.engine import DisabledLink
from launcher.data_directory import DeploymentSpec
from launcher.etcd_files import LocalEtcdMember
from runtime.encryption.master_key import Encryption, WrappedKey
from runtime.tls.directory import Policy
from storage_node.layers.coverage import LayerInfo
from storage_node.layers.remote import RemoteLayer
from volume import errors

_LIST = Path(__file__).with_name("wire_names.txt")
_RECORDS = {
    "backup_index": BackupIndex,
    "base_backup": BaseBackup,
    "clock_history": ClockHistory,
    "cluster_json": DeploymentSpec,
    "disabled_link": DisabledLink,
    "encryption_json": Encryption,
    "log_chunk_header": ChunkHeader,
    "manifest_layer": LayerInfo,
    "manifest_remote_layer": RemoteLayer,
    "metadata": State,
    "restore_plan": GroupRestorePlan,
    "seat_json": LocalEtcdMember,
    "tls_policy": Policy,
    "wrapped_key": WrappedKey,
}


def _names_in(path: str, kind: Any) -> Iterator[tuple[str, str]]:
    """Yield the path and the name of each field and enum value that a value of this type can contain."""
    if isinstance(kind, type) and issubclass(kind, Enum):
        yield from ((path, str(member.value).replace(" ", "%20") or '""') for member in kind)
    elif is_dataclass(kind) or hasattr(kind, "_fields"):
        types = get_type_hints(kind)
        for name in [each.name for each in fields(kind)] if is_dataclass(kind) else kind._fields:
            yield path, name
            yield from _names_in(f"{path}.{name}", types[name])
    else:
        for argument in get_args(kind):
            yield from _names_in(path, argument)


def _current() -> set[tuple[str, str]]:
    stored = {each for path, kind in _RECORDS.items() for each in _names_in(path, kind)}
    return stored | {
        ("errors", kind.__name__) for name in vars(errors) if (kind := errors.error_by_name(name))
    }


def _listed() -> set[tuple[str, str]]:
    lines = (line.partition(":") for line in _LIST.read_text().splitlines())
    return {(path, name) for path, _, names in lines for name in names.split()}


def test_no_wire_name_is_renamed_or_removed() -> None:
    assert not sorted(_listed() - _current()), "stored data and older processes still use these names"


def test_every_wire_name_is_listed() -> None:
    assert not sorted(_current() - _listed()), "run `python -m tests.unit.test_wire_names`"


if __name__ == "__main__":
    by_path: dict[str, list[str]] = {}
    for path, name in sorted(_listed() | _current()):
        by_path.setdefault(path, []).append(name)
    _LIST.write_text("".join(f"{path}: {' '.join(names)}\n" for path, names in by_path.items()))
