"""The files of a machine that is a member of the etcd cluster.

metadata-in-etcd    once this file exists, no control plane of this machine uses SQLite
etcd-program        optional: the operator's link to the etcd that this machine runs
etcd/seat.json      the member's addresses, and etcd's certificates with their key
etcd/tls/           the same certificates as files, for etcd
etcd/data/          etcd's data directory
etcd/minor-version  4 if the etcd cluster had version 3.4 when this member last asked
etcd/alone          marker file: the next start discards all other members
"""

import json
import shutil
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final

from runtime.objects.opening import write_privately
from volume.errors import UnknownFormat
from volume.limits import MIB
from volume.typed_json import MALFORMED, typed

FORMAT: Final = 1
ETCD_ID: Final = "etcd"

OPERATIONS_MAX: Final = 100_000
REQUEST_BYTES_MAX: Final = 64 * MIB
"""The limits of one transaction.

The metadata migrates in one, so etcd's defaults of 128 and 1.5 MiB are too low.
"""


@dataclass(frozen=True, slots=True)
class LocalEtcdMember:
    """This machine's etcd membership: `GetMemberReply` of proto/etcd_members.proto, with the certificate's key."""

    number: int
    name: str
    address: str
    url: str
    other_urls: tuple[str, ...]
    founds: bool
    certificate: str
    authority: str
    key: str = field(repr=False)


class EtcdFiles:
    """The etcd files in a machine's data directory."""

    def __init__(self, machine: Path) -> None:
        self.path: Final = machine / ETCD_ID
        self.data: Final = self.path / "data"
        self.alone: Final = self.path / "alone"
        self.program: Final = machine / "etcd-program"
        self._minor = self.path / "minor-version"
        self._etcd_member = self.path / "seat.json"
        self._authoritative_marker = machine / "metadata-in-etcd"

    def is_authoritative(self) -> bool:
        return self._authoritative_marker.exists()

    def mark_authoritative(self) -> None:
        """Make etcd the authoritative store, durably and permanently."""
        write_privately(
            self._authoritative_marker, b"The metadata of this cluster is in etcd. Do not delete this file.\n"
        )

    def has_data(self) -> bool:
        return any(self.data.glob("member/wal/*.wal"))

    def delete_data(self) -> None:
        self._minor.unlink(missing_ok=True)
        shutil.rmtree(self.data, ignore_errors=True)

    def cluster_minor(self) -> int | None:
        """Return the recorded minor version, or None; older releases recorded none. Raises UnknownFormat."""
        try:
            return int(self._minor.read_bytes())
        except FileNotFoundError:
            return None
        except ValueError:
            raise UnknownFormat(f"cannot read {self._minor}: it is corrupt; delete it") from None

    def save_cluster_minor(self, minor: int) -> None:
        if minor != self.cluster_minor():
            write_privately(self._minor, b"%d\n" % minor)

    def write_tls_files(self, etcd_member: LocalEtcdMember) -> dict[str, Path]:
        """Write the TLS files, and return them keyed by the word that names each in etcd's flags."""
        texts = {"cert": etcd_member.certificate, "key": etcd_member.key, "trusted-ca": etcd_member.authority}
        for kind, text in texts.items():
            write_privately(self.tls_file(kind), text.encode())
        return {kind: self.tls_file(kind) for kind in texts}

    def tls_file(self, kind: str) -> Path:
        return self.path / "tls" / f"{kind}.pem"

    def etcd_member(self) -> LocalEtcdMember | None:
        """Return the stored membership, if any. Raises UnknownFormat."""
        try:
            found = json.loads(self._etcd_member.read_bytes())
            if found.pop("format") != FORMAT:
                raise ValueError("another format")
            etcd_member: LocalEtcdMember = typed(LocalEtcdMember, found)
        except FileNotFoundError:
            return None
        except MALFORMED as error:
            raise UnknownFormat(
                f"cannot read {self._etcd_member}: it is corrupt, or from a later release"
            ) from error
        return etcd_member

    def save(self, etcd_member: LocalEtcdMember) -> None:
        write_privately(self._etcd_member, json.dumps({"format": FORMAT, **asdict(etcd_member)}).encode())

    def forget_member(self) -> None:
        """Delete the stored membership, so that the next start deletes the data and asks to join again."""
        self._etcd_member.unlink()
