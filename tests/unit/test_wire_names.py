"""The names that are stored, or sent to processes of other releases, must not change.

Records are stored by the names of their fields, or those of volume/stored_names.py, and by the values of their enums.
Errors travel by class name.
wire_names.txt lists those names. The class names of records are not stored, so the list does not contain them.
After adding a name, run `python -m tests.unit.test_wire_names`, which extends the list and never shortens it.
"""

import re
from collections.abc import Iterator
from dataclasses import fields, is_dataclass
from enum import Enum
from pathlib import Path
from typing import Any, get_args, get_type_hints

from backup.chunks import ChunkHeader
from backup.contents import BackupIndex, BaseBackup
from backup.restore_plan import GroupRestorePlan
from clients.as_json import json_object
from cluster.deployment_spec import DeploymentSpec
from control_plane.state.clock_history import ClockHistory
from control_plane.state.state import State
from db_instance.engines.engine import DisabledLink
from launcher.etcd_files import LocalEtcdMember
from proto.regions_pb2 import GlobalStatus
from runtime.encryption.master_key import Encryption, WrappedKey
from runtime.tls.directory import Policy
from storage_node.layers.coverage import LayerInfo
from storage_node.layers.remote import RemoteLayer
from volume import errors
from volume.stored_names import STORED_NAMES, stored_name

_LIST = Path(__file__).with_name("wire_names.txt")
_ROOT = Path(__file__).parents[2]
_ALSO_PLAIN_WORDS = {"facts", "holds", "moments", "room", "trust"}
"""Stored names that the code uses in other meanings."""
_OTHER_MEANINGS = {
    "control_plane/election/controller.py: take_seat",  # the handler of a gRPC route
    "db_instance/mount/mounting.py: profile",  # AppArmor's
    "launcher/etcd.py: seat",  # a field of log events
}
_STRING_OR_COMMENT = re.compile(r"""#[^\n]*|(\"\"\"|'''|["'])(?:\\.|[^\\])*?\1""", re.DOTALL)
"""Python's tokenizer takes ten times as long."""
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
            yield path, (stored := stored_name(kind.__name__, name))
            yield from _names_in(f"{path}.{stored}", types[name])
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


def test_json_output_keeps_the_stored_names() -> None:
    (term,) = json_object(GlobalStatus(primary_terms=[{"divergence": "0/1"}]))["reigns"]
    assert term["parting"] == "0/1"


def _identifiers(path: Path) -> set[str]:
    if path.suffix == ".proto":
        return set(
            re.findall(r"(?:message )(\w+)", path.read_text()) + re.findall(r"(\w+) = \d", path.read_text())
        )
    return set(re.findall(r"\w+", _STRING_OR_COMMENT.sub(" ", path.read_text())))


def test_the_code_does_not_use_the_stored_names() -> None:
    stored = {name for each in STORED_NAMES.values() for name in each.values()}
    words = {each.removesuffix("s") for each in stored - _ALSO_PLAIN_WORDS} | {
        "nursery",
        "recipe",
        "stranger",
    }
    pattern = re.compile(rf"(^|_)({'|'.join(words)}|stand_in)s?(_|$)")
    found = {
        f"{path.relative_to(_ROOT)}: {name}"
        for package in (each.parent for each in _ROOT.glob("*/__init__.py") if each.parent.name != "tests")
        for path in package.rglob("*.proto" if package.name == "proto" else "*.py")
        for name in {path.stem, *_identifiers(path)}
        if pattern.search(re.sub(r"(?<=[a-z])(?=[A-Z])", "_", name).lower())
    }
    assert found == _OTHER_MEANINGS, "use the terms of docs/reference/glossary.md"


if __name__ == "__main__":
    by_path: dict[str, list[str]] = {}
    for path, name in sorted(_listed() | _current()):
        by_path.setdefault(path, []).append(name)
    _LIST.write_text("".join(f"{path}: {' '.join(names)}\n" for path, names in by_path.items()))
