"""The settings of PostgreSQL that users may not choose."""

from collections.abc import Mapping
from typing import Final

FIXED: Final[Mapping[str, str]] = {
    "fsync": "on",
    # The instance restarts PostgreSQL itself, after it has made all files durable.
    "restart_after_crash": "off",
    # The instance does that before every start, so recovery need not sync each file.
    "recovery_init_sync_method": "syncfs",
    # The log goes to the instance's local disk, not to the volume.
    "logging_collector": "off",
    # After a crash, the server starts as a standby, replays all of its WAL, and is promoted
    # (engines/postgres/files/start.py). Until then, no client may read, and nothing may stop the recovery early.
    "hot_standby": "off",
    "primary_conninfo": "",
    "restore_command": "",
    "recovery_target": "",
    "recovery_target_lsn": "",
    "recovery_target_name": "",
    "recovery_target_time": "",
    "recovery_target_timeline": "latest",
    "recovery_target_xid": "",
}

REQUIRE_PASSWORDS: Final = "sixfold.require_passwords"
"""Sixfold's own setting: every role but the superusers needs its password on loopback, too."""

_INSTANCE: Final = frozenset(
    (
        "config_file",
        "data_directory",
        "external_pid_file",
        "listen_addresses",
        "port",
        "unix_socket_directories",
    )
)
"""Settings for which each instance has its own value."""

FILES: Final = frozenset(
    (
        "hba_file",
        "ident_file",
        "ssl_ca_file",
        "ssl_cert_file",
        "ssl_crl_file",
        "ssl_dh_params_file",
        "ssl_key_file",
    )
)
"""Settings that name a file that the user supplies. PostgreSQL gets a copy, because its user may lack access to the
original."""


def refused(name: str) -> str | None:
    """Return why a user may not change this setting with --set; None if it is allowed."""
    known = name.lower()
    if known in FIXED:
        return f"the volume relies on {name}={FIXED[known] or 'nothing'}"
    if known in _INSTANCE:
        return "each instance has its own"
    return None
