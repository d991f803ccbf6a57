"""Every catalog of the supported versions of MySQL, with what an import does about its contents. Pure.

A test fails when a version has another catalog. The inventory names any other table in the schema `mysql`.
"""

from typing import Final


def _catalogs(information_schema: str, mysql: str) -> set[str]:
    return {
        *(f"information_schema.{each}" for each in information_schema.split()),
        *(f"mysql.{each}" for each in mysql.split()),
    }


CATALOGS: Final = {
    # The definitions of the database's objects are copied, and compared at the cut-over.
    *_catalogs(
        "check_constraints columns columns_extensions events json_duality_view_columns json_duality_view_links"
        " json_duality_view_tables json_duality_views key_column_usage parameters partitions"
        " referential_constraints routines schemata schemata_extensions st_geometry_columns statistics"
        " table_constraints table_constraints_extensions tables tables_extensions triggers view_routine_usage"
        " view_table_usage views",
        "event proc",
    ),
    # Settings are carried or named (settings.py).
    *_catalogs(
        "global_variables",
        "",
    ),
    # Accounts and their rights in the database are named (imports/accounts.py).
    *_catalogs(
        "administrable_role_authorizations applicable_roles column_privileges enabled_roles role_column_grants"
        " role_routine_grants role_table_grants schema_privileges table_privileges user_attributes user_privileges",
        "columns_priv db default_roles global_grants password_history procs_priv proxies_priv role_edges"
        " tables_priv user",
    ),
    # A rule of inventory.py names or refuses these.
    *_catalogs(
        "column_statistics files libraries plugins resource_groups routine_libraries st_spatial_reference_systems"
        " tablespaces tablespaces_extensions",
        "component engine_cost func plugin replication_asynchronous_connection_failover"
        " replication_asynchronous_connection_failover_managed replication_group_configuration_version"
        " replication_group_member_actions server_cost servers slave_master_info",
    ),
    # These come with the server, and a cluster has its own.
    *_catalogs(
        "character_sets collation_character_set_applicability collations engines keywords st_units_of_measure",
        "help_category help_keyword help_relation help_topic time_zone time_zone_leap_second time_zone_name"
        " time_zone_transition time_zone_transition_type",
    ),
    # These describe the running server and its storage, and hold nothing of the application.
    *_catalogs(
        "global_status innodb_buffer_page innodb_buffer_page_lru innodb_buffer_pool_stats innodb_cached_indexes"
        " innodb_cmp innodb_cmp_per_index innodb_cmp_per_index_reset innodb_cmp_reset innodb_cmpmem"
        " innodb_cmpmem_reset innodb_columns innodb_datafiles innodb_fields innodb_foreign innodb_foreign_cols"
        " innodb_ft_being_deleted innodb_ft_config innodb_ft_default_stopword innodb_ft_deleted"
        " innodb_ft_index_cache innodb_ft_index_table innodb_indexes innodb_lock_waits innodb_locks innodb_metrics"
        " innodb_session_temp_tablespaces innodb_sys_columns innodb_sys_datafiles innodb_sys_fields"
        " innodb_sys_foreign innodb_sys_foreign_cols innodb_sys_indexes innodb_sys_tables innodb_sys_tablespaces"
        " innodb_sys_tablestats innodb_sys_virtual innodb_tables innodb_tablespaces innodb_tablespaces_brief"
        " innodb_tablestats innodb_temp_table_info innodb_trx innodb_virtual optimizer_trace processlist profiling"
        " session_status session_variables",
        "general_log gtid_executed innodb_index_stats innodb_table_stats ndb_binlog_index slave_relay_log_info"
        " slave_worker_info slow_log",
    ),
}
