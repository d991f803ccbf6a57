"""Describes the native capabilities that an installation lacks."""

from typing import Final

from native import Capability

_BUILD: Final = "Install Sixfold again, without SIXFOLD_BUILD_WITHOUT"
_ADVICE: Final[dict[str, str]] = {
    Capability.ADMISSION: f"Other local users can log in to SQL without a password. {_BUILD}",
    Capability.CORE: f"Commits and reads are slower. {_BUILD} and with Python's headers (Debian: python3-dev)",
}
_OF_LIBRARIES: Final = "Commits or reads are slower. Install another build of that library"


def missing_line(where: str, name: str, reason: str) -> str:
    advice = _ADVICE.get(name, _OF_LIBRARIES)
    return f"The native capability `{name}` is missing in {where}: {reason}. {advice}; see docs/start/install.md."
