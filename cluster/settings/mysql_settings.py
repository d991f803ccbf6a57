"""The settings of MySQL that users may not choose."""

import re
from collections.abc import Mapping
from typing import Final

FIXED: Final[Mapping[str, str]] = {
    # A page reaches the volume atomically.
    "innodb_page_size": "16384",
    "innodb_doublewrite": "OFF",
    "innodb_use_native_aio": "OFF",
    # New parts of files are holes, so that zeros are not sent to six disks.
    "innodb_extend_and_initialize": "OFF",
    # When space is short, only the files of single tables may be refused growth.
    "innodb_file_per_table": "ON",
    "log_bin": "binlog",
    "gtid_mode": "ON",
    "enforce_gtid_consistency": "ON",
    # The sync of the binary log also commits the redo (engines/mysql/files/file_names.py), so a transaction waits once.
    # Readers get a transaction only after that sync. No user has the privilege to change these two, or to write
    # without the binary log.
    "sync_binlog": "1",
    "innodb_flush_log_at_trx_commit": "2",
    "partial_revokes": "ON",
    "secure_file_priv": "NULL",
    "skip_name_resolve": "ON",
    "performance_schema": "ON",
    # The instance starts replication. Its relay log begins empty at every start.
    "skip_replica_start": "ON",
    "sync_relay_log": "0",
    "replica_net_timeout": "4",
    "replica_preserve_commit_order": "ON",
    "log_replica_updates": "ON",
}

FILES: Final = frozenset(("ssl_ca", "ssl_cert", "ssl_crl", "ssl_key"))
"""Settings that name a file that the user supplies."""

_OF_INSTANCE: Final = re.compile(
    r"basedir|plugin_dir|lc_messages_dir|character_sets_dir|bind_address|port|report_\w+|server_id|user|chroot|daemonize"
    r"|log_error|log_bin_index|relay_log_index|(no_)?defaults\w*|initialize\w*|validate_config|help|version"
    r"|innodb_(data_home_dir|data_file_path|log_group_home_dir|undo_directory|directories)"
    r"|datadir|socket|(pid|init|general_log|slow_query_log)_file|tmpdir|relay_log"
    r"|innodb_temp_(tablespaces_dir|data_file_path)"
)
_UNSAFE: Final = re.compile(
    r"grant_tables|networking|(super_)?read_only|innodb_read_only|offline_mode|binlog_(do|ignore)_db|binlog_(error_action|format)"
    r"|replicate_\w+|(replica|slave)_(skip_errors|exec_mode)|log_slave_updates|slave_(start|preserve_commit_order)"
    r"|rpl_semi_sync_\w+|group_replication_\w+|plugin_load"
)
_PREFIX: Final = re.compile(r"(loose|maximum|skip|disable|enable)_")
"""MySQL also accepts `skip_log_bin` or `loose_sync_binlog` for the setting without the prefix."""
_PREFIXES: Final = re.compile(rf"({_PREFIX.pattern}|plugin_)*")
"""A plugin's options have a second name, such as `plugin_mysqlx`."""
_LISTENER: Final = re.compile(r"mysqlx\w*|admin_(address|port)|daemon_memcached\w*")
_PLUGIN_LISTS: Final = ("load_add", "early_plugin_load")


def normal(name: str) -> str:
    """Return a setting's canonical name, as used on the server's command line."""
    found = name.strip().lstrip("-").lower().replace("-", "_")
    return "default_time_zone" if found == "time_zone" else found


def why_ignored(name: str, value: str) -> str:
    """Return why a setting never reaches the server; empty if it does. `name` must come from `normal`.

    Earlier releases have stored such settings, so they must not prevent a start.
    """
    if name.removeprefix("loose_") == "mysqlx" and value.upper() in ("0", "OFF"):
        return ""
    option = _PREFIXES.sub("", name, count=1)
    if _LISTENER.fullmatch(option) or (option in _PLUGIN_LISTS and "memcached" in value):
        return "an instance listens only on its SQL port, where Sixfold checks each client"
    return "" if refused(name, value) else refused(option, value) or ""


def without_ignored(settings: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in settings.items() if not why_ignored(name, value)}


def refused(name: str, value: str) -> str | None:
    """Return why a user may not choose this setting; None if it is allowed. `name` must come from `normal`."""
    if name in FIXED:
        return f"the volume relies on {name}={FIXED[name]}"
    if _OF_INSTANCE.fullmatch(name):
        return "each instance has its own"
    if _UNSAFE.fullmatch(name):
        return "readers and failover rely on Sixfold's own value"
    if name == "innodb_flush_method" and value.lower() not in ("fsync", "o_direct"):
        return "only fsync and O_DIRECT keep every commit"
    return refused(name[prefix.end() :], value) if (prefix := _PREFIX.match(name)) else None
