"""Settings with which a user would stop Sixfold's own sessions, or change their results."""

POSTGRES = {
    "statement_timeout": "1ms",
    "transaction_timeout": "1ms",
    "lock_timeout": "1ms",
    "idle_session_timeout": "1ms",
    "idle_in_transaction_session_timeout": "1ms",
    "temp_file_limit": "0",
    "default_transaction_read_only": "on",
    "default_transaction_isolation": "serializable",
    "default_transaction_deferrable": "on",
    "exit_on_error": "on",
    "role": "pg_monitor",
    "session_preload_libraries": "missing",
    "local_preload_libraries": "missing",
    "synchronous_commit": "off",
    "client_encoding": "LATIN1",
    "DateStyle": "German, DMY",
    "IntervalStyle": "sql_standard",
    "array_nulls": "off",
    "bytea_output": "escape",
    "extra_float_digits": "-10",
    "quote_all_identifiers": "on",
    "standard_conforming_strings": "off",
    "xmloption": "document",
}

LIBPQ_VARIABLES = {
    "PGOPTIONS": "-c no_such_setting=1",
    "PGTZ": "No/Zone",
    "PGDATESTYLE": "German",
    "PGCLIENTENCODING": "LATIN1",
    "PGSERVICE": "missing",
    "PGTARGETSESSIONATTRS": "standby",
}

MYSQL = {
    "max_execution_time": "1",
    "wait_timeout": "2",
    "lock_wait_timeout": "1",
    "innodb_lock_wait_timeout": "1",
    "max_join_size": "1",
    "max_sort_length": "4",
    "sort_buffer_size": "32768",
    "group_concat_max_len": "4",
    "autocommit": "0",
    "completion_type": "RELEASE",
    "transaction_isolation": "SERIALIZABLE",
    "transaction_read_only": "1",
    "lc_messages": "de_DE",
    "sql_mode": "ANSI_QUOTES,NO_BACKSLASH_ESCAPES",
}
"""These are also options of the server."""

MYSQL_SESSION = {"sql_select_limit": "1", "sql_safe_updates": "1", "sql_quote_show_create": "0", **MYSQL}


def alter(scope: str, settings: dict[str, str]) -> str:
    return "".join(f"ALTER {scope} SET {name} = '{value}';" for name, value in settings.items())


def set_statement(settings: dict[str, str]) -> str:
    return "SET " + ", ".join(f"{name} = {it if it.isdigit() else repr(it)}" for name, it in settings.items())
