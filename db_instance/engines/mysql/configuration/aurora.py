"""What Aurora's defaults add to MySQL: settings, a role, the procedures `mysql.rds_*` and `aurora_version()`. Pure."""

from collections.abc import Mapping
from typing import Final

from cluster.engine import Login
from cluster.engines.mysql_names import quote_name
from db_instance.engines.mysql.configuration.accounts import ROOT, grants

_ROLE: Final = "rds_superuser_role"
_RETENTION: Final = "binlog retention hours"
_RETENTION_HOURS_MAX: Final = 2160

RETENTION_S: Final = (
    f"(SELECT coalesce(max(value), 0) * 3600 FROM mysql.rds_configuration WHERE name = '{_RETENTION}')"
)
"""An expression for the retention of binary logs that `rds_set_configuration` has stored; 0 for none."""

_CONFIGURATION: Final = (
    "CREATE TABLE mysql.rds_configuration (name varchar(100) PRIMARY KEY, value int, description varchar(300))",
    f"""INSERT INTO mysql.rds_configuration
          VALUES ('{_RETENTION}', NULL, 'The least number of hours for which binary logs are kept.')""",
    f"""CREATE DEFINER = {ROOT}@localhost PROCEDURE mysql.rds_show_configuration() READS SQL DATA
          SELECT name, value, description FROM mysql.rds_configuration""",
    f"""CREATE DEFINER = {ROOT}@localhost PROCEDURE mysql.rds_set_configuration(setting varchar(100), hours int)
        BEGIN
          IF NOT setting <=> '{_RETENTION}' THEN
            SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'The only setting is "{_RETENTION}".';
          ELSEIF hours NOT BETWEEN 1 AND {_RETENTION_HOURS_MAX} THEN
            SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'The value must be from 1 to {_RETENTION_HOURS_MAX}, or NULL.';
          END IF;
          UPDATE mysql.rds_configuration SET value = hours WHERE name = '{_RETENTION}';
          COMMIT;
        END""",
)

_KILLING: Final = (
    # The definer lacks SYSTEM_USER, so these cannot end the sessions of the instance or of replication.
    f"CREATE DEFINER = {_ROLE} PROCEDURE mysql.rds_kill(thread bigint) KILL CONNECTION thread",
    f"CREATE DEFINER = {_ROLE} PROCEDURE mysql.rds_kill_query(thread bigint) KILL QUERY thread",
)


def default_settings(series: tuple[int, int], chosen: Mapping[str, str]) -> dict[str, str]:
    """Return the defaults for this version of MySQL. `chosen` are the user's settings."""
    settings = {
        # Without NO_ENGINE_SUBSTITUTION, a table of a disabled storage engine becomes InnoDB.
        "sql_mode": "",
        # A start would purge logs before the stored retention applies. binlog_keeper.py turns this on.
        "binlog_expire_logs_auto_purge": "OFF",
    }
    if series < (8, 4):
        return settings | {"default_authentication_plugin": "mysql_native_password"}
    if series >= (9, 0) or chosen.get("mysql_native_password", "").upper() in ("OFF", "0"):
        return settings
    return settings | {"mysql_native_password": "ON", "authentication_policy": "*:mysql_native_password,,"}


def script(privileges: str) -> str:
    """Return the part of the init file that adds Aurora's objects to a new database."""
    statements = [
        f"CREATE ROLE {_ROLE}",
        *grants(_ROLE, privileges),
        *_CONFIGURATION,
        *_KILLING,
        *_rotation("general_log"),
        *_rotation("slow_log"),
        version_function("mysql"),
        version_function(Login().database),
    ]
    return "DELIMITER $$\n" + "".join(f"{each}$$\n" for each in statements) + "DELIMITER ;\n"


def version_function(database: str) -> str:
    """Return the statement that creates `aurora_version()`. MySQL has stored functions only within a database."""
    return (
        f"CREATE DEFINER = {_ROLE} FUNCTION IF NOT EXISTS {quote_name(database)}.aurora_version() RETURNS varchar(20)"
        " NO SQL SQL SECURITY INVOKER RETURN if(@@version LIKE '8.0.%', '3.08.0', substring_index(@@version, '-', 1))"
    )


def _rotation(table: str) -> list[str]:
    """Return the statements that create a log table's backup, and the procedure that rotates the two.

    Each instance has its own log, so the rotation is not replicated.
    """
    return [
        f"CREATE TABLE mysql.{table}_backup LIKE mysql.{table}",
        f"""CREATE DEFINER = {ROOT}@localhost PROCEDURE mysql.rds_rotate_{table}()
            BEGIN
              DECLARE was_logging boolean DEFAULT @@session.sql_log_bin;
              DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN SET SESSION sql_log_bin = was_logging; RESIGNAL; END;
              COMMIT;
              SET SESSION sql_log_bin = OFF;
              TRUNCATE mysql.{table}_backup;
              RENAME TABLE mysql.{table} TO mysql.{table}_full, mysql.{table}_backup TO mysql.{table},
                           mysql.{table}_full TO mysql.{table}_backup;
              SET SESSION sql_log_bin = was_logging;
            END""",
    ]
