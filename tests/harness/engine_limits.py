"""Classifies the engines' timeouts and limits: Sixfold's own sessions override each one, or keep it for a reason."""

import re

from cluster.settings import mysql_sessions, mysql_settings, postgres_sessions

_IS_LIMIT = re.compile(r"timeout|limit|(^|_)max(_|$)")

_SPEED = "It changes only plans or speed."
_UNUSED = "It concerns nothing that Sixfold's sessions do."
_NOT_SETTABLE = "The session cannot change it, and gets an error when it reaches it."
_CAPACITY = "Users raise it for their own data and functions, and a session gets an error when it reaches it."

_KEPT_BY_POSTGRES = {
    _SPEED: """deadlock_timeout from_collapse_limit gin_pending_list_limit io_combine_limit io_max_combine_limit
        io_max_concurrency join_collapse_limit max_files_per_process max_parallel_maintenance_workers max_parallel_workers
        max_parallel_workers_per_gather post_auth_delay pre_auth_delay recovery_min_apply_delay vacuum_buffer_usage_limit
        vacuum_cost_delay vacuum_cost_limit vacuum_max_eager_freeze_failure_rate wal_receiver_status_interval
        wal_retrieve_retry_interval""",
    _UNUSED: """archive_timeout autovacuum_* bgwriter_delay checkpoint_timeout checkpoint_warning log_* max_notify_queue_pages
        max_parallel_apply_workers_per_subscription max_pred_locks_* max_prepared_transactions
        max_sync_workers_per_subscription max_wal_size ssl_max_protocol_version wal_summary_keep_time wal_writer_delay""",
    "It only detects a client that is gone.": "client_connection_check_interval tcp_keepalives_idle tcp_keepalives_interval",
    _CAPACITY: "max_stack_depth",
    _NOT_SETTABLE: """authentication_timeout idle_replication_slot_timeout max_active_replication_origins max_connections
        max_locks_per_transaction max_logical_replication_workers max_replication_slots max_slot_wal_keep_size
        max_standby_archive_delay max_standby_streaming_delay max_wal_senders max_worker_processes old_snapshot_threshold""",
    "It is fixed for readers and regions. A subscription's worker cannot change it, and reconnects.": "wal_receiver_timeout",
}

_KEPT_BY_MYSQL = {
    _SPEED: """binlog_max_flush_queue_time binlog_row_event_max_size eq_range_index_dive_limit
        histogram_generation_max_mem_size innodb_adaptive_max_sleep_delay innodb_change_buffer_max_size
        innodb_compression_pad_pct_max innodb_io_capacity_max innodb_max_dirty_pages_pct innodb_max_dirty_pages_pct_lwm
        innodb_max_purge_lag innodb_max_purge_lag_delay innodb_max_undo_log_size max_binlog_size max_heap_table_size
        max_length_for_sort_data max_relay_log_size max_seeks_for_key max_write_lock_count optimizer_max_subgraph_pairs
        query_cache_limit range_optimizer_max_mem_size relay_log_space_limit replica_pending_jobs_size_max
        ssl_session_cache_timeout temptable_max_mmap temptable_max_ram""",
    _UNUSED: """connection_memory_status_limit delayed_insert_limit delayed_insert_timeout ft_max_word_len
        ft_query_expansion_limit global_connection_memory_status_limit have_statement_timeout innodb_file_format_max
        innodb_flush_log_at_timeout innodb_ft_max_token_size innodb_ft_result_cache_limit innodb_rollback_on_timeout
        interactive_timeout key_cache_division_limit max_delayed_threads max_insert_delayed_threads max_points_in_geometry
        max_tmp_tables min_examined_row_limit myisam_max_sort_file_size optimizer_trace_* updatable_views_with_limit""",
    "It sizes the server's statistics.": "max_digest_length performance_schema_*",
    _CAPACITY: "max_sp_recursion_depth",
    _NOT_SETTABLE: """connect_timeout connection_memory_limit global_connection_memory_limit innodb_online_alter_log_max_size
        max_allowed_packet max_binlog_cache_size max_binlog_stmt_cache_size max_connect_errors max_connections
        max_error_count max_prepared_stmt_count max_user_connections open_files_limit parser_max_mem_size
        regexp_stack_limit regexp_time_limit""",
}


def _unclassified(limits, overridden, kept):
    assert len(limits) > 30
    pattern = "|".join(" ".join(kept.values()).split()).replace("*", ".*")
    return sorted(name for name in limits if name not in overridden and not re.fullmatch(pattern, name))


def unclassified_of_postgres(session):
    found = session.execute(
        "SELECT name, unit IN ('ms', 's', 'min') FROM pg_settings WHERE context <> 'internal'"
    )
    own = postgres_sessions
    overridden = {*own.UNRESTRICTED, *own.OF_SUPERUSER, *own.RESULTS, *own.OF_WAL_SENDER}
    limits = [name for name, is_time in found if is_time or _IS_LIMIT.search(name)]
    return _unclassified(limits, overridden, _KEPT_BY_POSTGRES)


def unclassified_of_mysql(session):
    with session.cursor() as cursor:
        cursor.execute("SHOW VARIABLES")
        limits = {name.replace("slave", "replica") for name, _ in cursor if _IS_LIMIT.search(name)}
    overridden = {*mysql_sessions.OWN, *mysql_sessions.OF_CHANNELS, *mysql_settings.FIXED}
    return _unclassified(limits, overridden, _KEPT_BY_MYSQL)
