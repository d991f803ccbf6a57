"""MySQL's settings on a Sixfold volume. Pure.

All of them are arguments of the server. From the lowest precedence to the highest, they come from DEFAULTS,
the cluster's parameters, --set, and FIXED with those of the role. The server reads no option file, so nothing on
the volume can change them.
"""

from collections.abc import Mapping
from typing import Final

from db_instance.engines.paths import DATA, LOCAL

SOCKET: Final = "mysql.sock"
INIT_FIFO: Final = "run/gate"
"""A FIFO in LOCAL. The server reads statements from it after its recovery, and admits clients only when it is closed."""

ROLLBACK_SEGMENTS: Final = "innodb_rollback_segments"
_ROLLBACK_SEGMENTS_MAX: Final = 128

DEFAULTS: Final[Mapping[str, str]] = {
    "character_set_server": "utf8mb4",
    "local_infile": "ON",
    "max_connections": "500",
    # Tables of these engines lose acknowledged rows in a crash, and differ between a writer and its readers.
    "disabled_storage_engines": "MyISAM,MRG_MYISAM,MEMORY,ARCHIVE,CSV",
    # Otherwise only SUPER may create triggers and functions. The binary log has rows, so they replicate correctly.
    "log_bin_trust_function_creators": "ON",
    # Another region, or a user's replica, may be disconnected for this long.
    "binlog_expire_logs_seconds": "86400",
    # Crash recovery reads the last binary log, and replays the redo log since the last checkpoint.
    "max_binlog_size": "16M",
    "innodb_redo_log_capacity": "256M",
    # The default before 8.4. Every start fills the buffer with zeros.
    "innodb_log_buffer_size": "16M",
    # A transaction writes its redo itself, instead of waking three threads.
    "innodb_log_writer_threads": "OFF",
    # InnoDB splits its writes of redo at multiples of this size, and each write is a request to the mount.
    "innodb_log_write_ahead_size": "16384",
    # The default since 8.4. Only fdatasync takes the fast path, or acts as a barrier (`FileNames.order`).
    "innodb_use_fdatasync": "ON",
    # Each written byte is sent to six disks, so tables are written lazily.
    "innodb_io_capacity": "1000",
    "innodb_idle_flush_pct": "10",
    # Recovery reads and writes each page that has changed since the checkpoint. So flushing begins at 2% of the redo
    # log's capacity, and its rate rises steeply from there, in proportion to this maximum.
    "innodb_adaptive_flushing_lwm": "2",
    "innodb_io_capacity_max": "200000",
    # One thread serves the mount, and the kernel locks a file for each write.
    "innodb_write_io_threads": "1",
    # The kernel reads ahead only through its page cache.
    "innodb_flush_method": "fsync",
    "innodb_buffer_pool_dump_at_shutdown": "OFF",
    "innodb_buffer_pool_load_at_startup": "OFF",
    # Every start fills these statistics tables with zeros: 140 MB with MySQL's default sizes.
    "performance_schema_digests_size": "2000",
    "performance_schema_error_size": "0",
    "performance_schema_events_statements_history_long_size": "1000",
    # It would take the same port, 33060, on every instance.
    "mysqlx": "OFF",
}

PATHS: Final[Mapping[str, str]] = {
    "datadir": DATA,
    "socket": f"{LOCAL}/run/{SOCKET}",
    "pid_file": f"{LOCAL}/run/mysqld.pid",
    "init_file": f"{LOCAL}/{INIT_FIFO}",
    "tmpdir": f"{LOCAL}/tmp",
    "relay_log": f"{LOCAL}/tmp/relay",
    "innodb_temp_tablespaces_dir": f"{LOCAL}/tmp",
    "innodb_temp_data_file_path": "../../local/tmp/ibtmp1:12M:autoextend",  # relative to the data directory
    "general_log_file": f"{LOCAL}/general.log",
    "slow_query_log_file": f"{LOCAL}/slow.log",
}

SECONDARY: Final[Mapping[str, str]] = {
    "super_read_only": "ON",
    "event_scheduler": "OFF",
    # Replication threads would inherit it, and fail to store their positions.
    "transaction_read_only": "OFF",
}
"""The fixed settings of the writer in a secondary region."""

READER: Final[Mapping[str, str]] = {
    **SECONDARY,
    # A reader's local overlay is discarded when it exits, so its changes need not reach a disk.
    "sync_binlog": "0",
    "innodb_flush_log_at_trx_commit": "0",
    "log_replica_updates": "OFF",
    # The applier outlasts a client's row locks and deadlocks; replication/conflicts.py bounds its wait.
    "replica_transaction_retries": str(2**32 - 1),
    # With this, CLOSE_BINARY_LOG does not stop the server.
    "binlog_error_action": "IGNORE_ERROR",
}

DISABLE_REDO_LOG: Final = "ALTER INSTANCE DISABLE INNODB REDO_LOG"
"""A reader's first statement after its recovery. No server ever starts on the files that a reader has changed."""

CLOSE_BINARY_LOG: Final = "FLUSH NO_WRITE_TO_BINLOG BINARY LOGS"
"""The last statement before a reader admits clients.

A reader needs the writer's binary log for its crash recovery, but must not offer a log afterwards, because its
positions would mean something else on the writer. MySQL has no switch for that at run time. It does close the log
permanently when a rotation fails, and this one fails because of `MysqlData.exhaust_binary_log_numbers`.
"""

OF_COPY: Final[Mapping[str, str]] = {"event_scheduler": "OFF"}
"""Additional defaults of a clone or a restored cluster."""


def with_defaults(chosen: Mapping[str, str]) -> dict[str, str]:
    """Add DEFAULTS to the chosen settings.

    A character set implies its default collation. Builds of MySQL differ in that for utf8mb4, so it is set
    explicitly.
    """
    settings = {**DEFAULTS, **chosen}
    if settings["character_set_server"].lower() == "utf8mb4":
        settings.setdefault("collation_server", "utf8mb4_0900_ai_ci")
    settings.setdefault(ROLLBACK_SEGMENTS, str(rollback_segments(settings["max_connections"])))
    return settings


def rollback_segments(max_connections: str) -> int:
    """Return the default for each undo tablespace. Transactions use the segments in turn, and each keeps pages dirty.

    A segment has 1,024 slots, of which a transaction takes up to two. So one tablespace has room for four transactions
    of each connection.
    """
    if not max_connections.isdecimal():
        return _ROLLBACK_SEGMENTS_MAX
    return min(max(4, -(-int(max_connections) // 128)), _ROLLBACK_SEGMENTS_MAX)


def options(settings: Mapping[str, str]) -> list[str]:
    """Format settings as all arguments of the server."""
    return ["--no-defaults", *arguments_of(settings)]


def arguments_of(settings: Mapping[str, str]) -> list[str]:
    return [f"--{name}={value}" for name, value in settings.items()]
