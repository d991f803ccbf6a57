"""What an import does with each system catalog of PostgreSQL. A test checks that none is missing. Pure."""

from typing import Final

OBJECTS: Final = {
    "pg_am": "access method",
    "pg_cast": "cast",
    "pg_class": "relation",
    "pg_collation": "collation",
    "pg_constraint": "constraint",
    "pg_conversion": "conversion",
    "pg_default_acl": "default privilege",
    "pg_event_trigger": "event trigger",
    "pg_extension": "extension",
    "pg_foreign_data_wrapper": "foreign-data wrapper",
    "pg_foreign_server": "foreign server",
    "pg_language": "language",
    "pg_namespace": "schema",
    "pg_opclass": "operator class",
    "pg_operator": "operator",
    "pg_opfamily": "operator family",
    "pg_policy": "policy",
    "pg_proc": "routine",
    "pg_publication": "publication",
    "pg_rewrite": "rule",
    "pg_statistic_ext": "statistics object",
    "pg_transform": "transform",
    "pg_trigger": "trigger",
    "pg_ts_config": "text search configuration",
    "pg_ts_dict": "text search dictionary",
    "pg_ts_parser": "text search parser",
    "pg_ts_template": "text search template",
    "pg_type": "type",
}
"""The kinds of objects that pg_dump carries and compares."""

_PARTS_OF_OBJECTS: Final = (
    "pg_aggregate",
    "pg_amop",
    "pg_amproc",
    "pg_attrdef",
    "pg_attribute",
    "pg_description",
    "pg_enum",
    "pg_foreign_table",
    "pg_index",
    "pg_inherits",
    "pg_partitioned_table",
    "pg_publication_namespace",
    "pg_publication_rel",
    "pg_range",
    "pg_seclabel",
    "pg_sequence",
    "pg_ts_config_map",
    "pg_user_mapping",
)
"""pg_dump writes these with their objects."""

_COPIED_BY_IMPORT: Final = (
    "pg_auth_members",
    "pg_authid",
    "pg_database",
    "pg_db_role_setting",
    "pg_parameter_acl",
    "pg_shdescription",
    "pg_largeobject",
    "pg_largeobject_metadata",
)

_REBUILT: Final = (
    "pg_depend",
    "pg_init_privs",
    "pg_pltemplate",
    "pg_shdepend",
    "pg_statistic",
    "pg_statistic_ext_data",
)
"""The cluster fills these by itself, or with ANALYZE."""

_NAMED: Final = (
    "pg_replication_origin",
    "pg_shseclabel",
    "pg_subscription",
    "pg_subscription_rel",
    "pg_tablespace",
)
"""These are not copied. inventory.py names their entries."""

CLASSIFIED: Final = frozenset((*OBJECTS, *_PARTS_OF_OBJECTS, *_COPIED_BY_IMPORT, *_REBUILT, *_NAMED))
