"""MySQL's settings on a Sixfold volume. Pure.

All of them stand on the server's command line. From weak to strong: DEFAULTS, --set, and FIXED with those of the role.
The server reads no option file, so nothing on the volume can change them.
"""

import re
from collections.abc import Mapping
from typing import Final

from db_instance.engines.paths import DATA, LOCAL

SOCKET: Final = "mysql.sock"
GATE: Final = "run/gate"
"""In LOCAL: a FIFO. The server reads statements from it after its recovery, and admits clients only when it is closed."""

DEFAULTS: Final[Mapping[str, str]] = {
    "character_set_server": "utf8mb4",
    "local_infile": "ON",
    "max_connections": "500",
    # Tables of these engines lose acknowledged rows in a crash, and differ between a writer and its readers.
    "disabled_storage_engines": "MyISAM,MRG_MYISAM,MEMORY,ARCHIVE,CSV",
    # Otherwise only SUPER may create triggers and functions. The binary log has rows, so they replicate correctly.
    "log_bin_trust_function_creators": "ON",
    # Another region, or a replica of the user, may be away for so long.
    "binlog_expire_logs_seconds": "86400",
    # A start after a crash reads the last binary log, and repeats the redo log since the last checkpoint.
    "max_binlog_size": "16M",
    "innodb_redo_log_capacity": "256M",
    # A transaction writes its redo itself, instead of waking three threads.
    "innodb_log_writer_threads": "OFF",
    # Each written byte travels to six disks. So redo is padded to one page of the volume, and tables are written lazily.
    "innodb_log_write_ahead_size": "4096",
    "innodb_io_capacity": "1000",
    "innodb_io_capacity_max": "20000",
    "innodb_idle_flush_pct": "10",
    # The kernel reads ahead only through its page cache.
    "innodb_flush_method": "fsync",
    "innodb_buffer_pool_dump_at_shutdown": "OFF",
    "innodb_buffer_pool_load_at_startup": "OFF",
    # Every start fills these tables of statistics with zeros: 140 MB with MySQL's own sizes.
    "performance_schema_digests_size": "2000",
    "performance_schema_error_size": "0",
    "performance_schema_events_statements_history_long_size": "1000",
    # It would take the same port, 33060, on every instance.
    "mysqlx": "OFF",
}

FIXED: Final[Mapping[str, str]] = {
    # A page reaches the volume whole or not at all.
    "innodb_page_size": "16384",
    "innodb_doublewrite": "OFF",
    "innodb_use_native_aio": "OFF",
    # New parts of files are holes: zeros need not travel to six disks.
    "innodb_extend_and_initialize": "OFF",
    # When room is short, only files of single tables may be refused.
    "innodb_file_per_table": "ON",
    "log_bin": "binlog",
    "gtid_mode": "ON",
    "enforce_gtid_consistency": "ON",
    # The sync of the binary log also commits the redo (file_names.py), so a transaction waits once. Readers get a
    # transaction only after that sync. No user has the right to change these two, or to write without the binary log.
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

PLACES: Final[Mapping[str, str]] = {
    "datadir": DATA,
    "socket": f"{LOCAL}/run/{SOCKET}",
    "pid_file": f"{LOCAL}/run/mysqld.pid",
    "init_file": f"{LOCAL}/{GATE}",
    "tmpdir": f"{LOCAL}/tmp",
    "relay_log": f"{LOCAL}/tmp/relay",
    "innodb_temp_tablespaces_dir": f"{LOCAL}/tmp",
    "innodb_temp_data_file_path": "../../local/tmp/ibtmp1:12M:autoextend",  # relative to the data directory
    "general_log_file": f"{LOCAL}/general.log",
    "slow_query_log_file": f"{LOCAL}/slow.log",
}

FOLLOWER: Final[Mapping[str, str]] = {"super_read_only": "ON", "event_scheduler": "OFF"}
"""The fixed settings of the writer in a following region."""

READER: Final[Mapping[str, str]] = {
    **FOLLOWER,
    # A reader's own changes are deleted when it ends, so they need not reach a disk.
    "sync_binlog": "0",
    "innodb_flush_log_at_trx_commit": "0",
    "log_replica_updates": "OFF",
}

OF_COPY: Final[Mapping[str, str]] = {"event_scheduler": "OFF"}
"""More defaults of a clone or a restored cluster."""

FILES: Final = frozenset(("ssl_ca", "ssl_cert", "ssl_crl", "ssl_key"))
"""Settings that name a file of the user."""

_OF_INSTANCE: Final = re.compile(
    r"basedir|plugin_dir|lc_messages_dir|character_sets_dir|bind_address|port|report_\w+|server_id|user|chroot|daemonize"
    r"|log_error|log_bin_index|relay_log_index|(no_)?defaults\w*|initialize\w*|validate_config|help|version"
    r"|innodb_(data_home_dir|data_file_path|log_group_home_dir|undo_directory|directories)"
)
_UNSAFE: Final = re.compile(
    r"grant_tables|networking|(super_)?read_only|innodb_read_only|offline_mode|binlog_(do|ignore)_db|binlog_(error_action|format)"
    r"|replicate_\w+|(replica|slave)_(skip_errors|exec_mode)|log_slave_updates|slave_(start|preserve_commit_order)"
    r"|rpl_semi_sync_\w+|group_replication_\w+|plugin_load"
)
_PREFIX: Final = re.compile(r"(loose|maximum|skip|disable|enable)_")
"""MySQL also takes `skip_log_bin` or `loose_sync_binlog` for the setting of the shorter name."""


def normal(name: str) -> str:
    return name.strip().lstrip("-").lower().replace("-", "_")


def with_defaults(chosen: Mapping[str, str]) -> dict[str, str]:
    """A chosen character set brings its own collation. Builds of MySQL differ in theirs for utf8mb4, so that one is named."""
    settings = {**DEFAULTS, **chosen}
    if settings["character_set_server"].lower() == "utf8mb4":
        settings.setdefault("collation_server", "utf8mb4_0900_ai_ci")
    return settings


def refused(name: str, value: str) -> str | None:
    """Why a user may not choose this with --set; None if it is allowed. `name` is `normal`."""
    if name in FIXED:
        return f"the volume relies on {name}={FIXED[name]}"
    if name in PLACES or _OF_INSTANCE.fullmatch(name):
        return "each instance has its own"
    if _UNSAFE.fullmatch(name):
        return "readers and failover rely on Sixfold's own value"
    if name == "innodb_flush_method" and value.lower() not in ("fsync", "o_direct"):
        return "only fsync and O_DIRECT keep every commit"
    return refused(name[prefix.end() :], value) if (prefix := _PREFIX.match(name)) else None


def options(settings: Mapping[str, str]) -> list[str]:
    """Words for the server's command line."""
    return ["--no-defaults", *(f"--{name}={value}" for name, value in settings.items())]
