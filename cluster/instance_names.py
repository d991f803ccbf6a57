"""The names that a new instance cannot have. Pure."""

import re
from collections.abc import Collection
from typing import Final

from volume.errors import InvalidRequest

RESERVED_NAMES: Final = re.compile(r"control|endpoints|api|run|log|(s|az)\d+")
"""Names that are reserved for processes, zones and directories, including future ones."""

_OWN_FILES: Final = (
    "confirmed",
    "control-planes",
    "etcd",
    "etcd-program",
    "metadata-in-etcd",
    "password",
    "replica-password",
    "tls",
)
"""An instance's directory lies beside these in the data directory."""

_GATEWAY: Final = "gateway"
"""The gateway confirms a rotation of certificates under this name, as each instance does under its own."""


def check_not_reserved(name: str, of_deployment: Collection[str] = ()) -> None:
    """Raise InvalidRequest for a reserved name. `of_deployment` adds the names of machines, nodes and zones."""
    if name in (*_OWN_FILES, _GATEWAY, *of_deployment) or RESERVED_NAMES.fullmatch(name):
        raise InvalidRequest(
            f"the name {name!r} is reserved for Sixfold's processes, files and zones: choose another one"
        )
