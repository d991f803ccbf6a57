"""The settings of Sixfold's own MySQL sessions. They override the global ones, and those of `init_connect`. Pure.

They cannot override `sql_require_primary_key` and `sql_generate_invisible_primary_key`, which therefore apply to the
tables of `restore-table` and `import`. `transaction_read_only` stops the replication of a writer that imports, and of
a member of a multi-writer cluster.
"""

from collections.abc import Mapping
from typing import Final

_NO_LIMIT: Final = str(2**64 - 1)
_DAY_S: Final = "86400"
_YEAR_S: Final = "31536000"

OWN: Final[Mapping[str, str]] = {
    "innodb_lock_wait_timeout": "50",
    "lock_wait_timeout": _YEAR_S,
    "max_execution_time": "0",
    "net_read_timeout": _DAY_S,
    "net_write_timeout": _DAY_S,  # the server waits while a comparison reads the other side
    "wait_timeout": _YEAR_S,
    "cte_max_recursion_depth": "4294967295",
    "group_concat_max_len": "1073741824",  # MariaDB's maximum, and that of a packet
    "max_join_size": _NO_LIMIT,
    "max_sort_length": "1024",
    "sort_buffer_size": "33554432",  # a sort needs room for whole rows
    "sql_big_selects": "1",
    "sql_safe_updates": "0",
    "sql_select_limit": _NO_LIMIT,
    "autocommit": "1",
    "completion_type": "'NO_CHAIN'",
    "transaction_isolation": "'REPEATABLE-READ'",
    "transaction_read_only": "0",
    "default_storage_engine": "'InnoDB'",
    "default_tmp_storage_engine": "'InnoDB'",
    "foreign_key_checks": "1",
    "unique_checks": "1",
    "lc_messages": "'en_US'",
    "show_create_table_verbosity": "0",
    "show_gipk_in_create_table_and_information_schema": "1",
    "sql_auto_is_null": "0",
    "sql_mode": "''",
    "sql_quote_show_create": "1",
    "terminology_use_previous": "'NONE'",
    "time_zone": "@@global.time_zone",  # generated columns may depend on it
    "max_statement_time": "0",
    "idle_transaction_timeout": "0",
    "idle_readonly_transaction_timeout": "0",
}
"""Every account may set these. Each value is an SQL expression."""

OF_ROOT: Final[Mapping[str, str]] = {
    "sql_generate_invisible_primary_key": "0",
    "sql_require_primary_key": "0",
}
"""These need SESSION_VARIABLES_ADMIN, which only the instance has."""

OF_CHANNELS: Final[Mapping[str, str]] = {
    "replica_max_allowed_packet": "1G",
    "rpl_stop_replica_timeout": _YEAR_S,
}
"""The server options for replication threads, which take no session settings."""

_SINCE: Final = {
    "max_execution_time": "!50708",
    "transaction_isolation": "!50720",
    "transaction_read_only": "!50720",
    "cte_max_recursion_depth": "!80003",
    "information_schema_stats_expiry": "!80003",
    "show_create_table_verbosity": "!80011",
    "terminology_use_previous": "!80026",
    "show_gipk_in_create_table_and_information_schema": "!80030",
    "sql_generate_invisible_primary_key": "!80030",
    "max_statement_time": "M!100101",
    "idle_transaction_timeout": "M!100300",
    "idle_readonly_transaction_timeout": "M!100300",
}
"""The version comment of each setting that some servers lack. Only MariaDB runs those with an M."""


def own_session(settings: Mapping[str, str] = {}) -> str:
    """Return the first statement of a session, with these settings in addition."""
    return "SET NAMES utf8mb4" + "".join(
        f" /*{_SINCE[name]} , {name} = {value} */" if name in _SINCE else f", {name} = {value}"
        for name, value in {**OWN, **settings}.items()
    )
