"""Describes the native capabilities that an installation lacks."""

from typing import Final

from rich.text import Text

from native import Capability
from proto import status_pb2 as pb

_BUILD: Final = "Install Sixfold again, without SIXFOLD_BUILD_WITHOUT"
_OTHER_PYTHON: Final = "Install Sixfold with a Python that links OpenSSL dynamically, such as your distribution's or conda-forge's"
_ADVICE: Final[dict[str, str]] = {
    Capability.ADMISSION: f"Other local users can log in to SQL without a password. {_BUILD}",
    Capability.CORE: f"Commits and reads are slower. {_BUILD} and with Python's headers (Debian: python3-dev)",
    Capability.ZSTD: "Reads from other zones send more bytes. Install a build of zstandard with its cffi backend",
    Capability.LIBCRYPTO: f"Reads of encrypted storage are slower. {_OTHER_PYTHON}",
    Capability.LIBSSL: f"Reads and commits over TLS are slower. {_OTHER_PYTHON}",
}
_OF_LIBRARIES: Final = "Commits or reads are slower. Install another build of that library"


def missing_line(where: str, name: str, reason: str) -> str:
    advice = _ADVICE.get(name, _OF_LIBRARIES)
    return f"The native capability `{name}` is missing in {where}: {reason}. {advice}; see docs/start/install.md."


def native_notes(status: pb.ClusterStatus) -> list[Text]:
    """Return one line for each missing capability and its reason."""
    reports = [(it.id, it.missing_native) for it in status.nodes]
    reports += [(it.id, it.report.missing_native) for it in status.instances]
    found: dict[tuple[str, str], list[str]] = {}
    for id, missing in reports:
        for each in sorted(missing.items()):
            found.setdefault(each, []).append(id)
    return [Text(missing_line(", ".join(ids), *each), style="yellow") for each, ids in found.items()]
