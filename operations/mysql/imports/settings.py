"""The settings of a MySQL source that change results, and the parameters that give a cluster the same ones."""

from collections.abc import Iterator, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final

import pymysql
import pytz  # type: ignore[import-untyped]

from operations.importing.findings import Difference, Handling, Item
from operations.mysql.connections import rows_of

_KIND: Final = "server setting"

_CARRIED: Final[Mapping[str, str | None]] = {
    "sql_mode": None,
    "character_set_server": "utf8mb4",
    "collation_server": "utf8mb4_0900_ai_ci",
    "transaction_isolation": "REPEATABLE-READ",
    "lower_case_table_names": "0",
    "explicit_defaults_for_timestamp": "ON",
    "auto_increment_increment": "1",
    "auto_increment_offset": "1",
    "innodb_autoinc_lock_mode": "2",
    "innodb_rollback_on_timeout": "OFF",
    "innodb_strict_mode": "ON",
    "div_precision_increment": "4",
    "default_week_format": "0",
    "lc_time_names": "en_US",
    "block_encryption_mode": "aes-128-ecb",
    "group_concat_max_len": "1024",
    "max_sort_length": "1024",
    "max_sp_recursion_depth": "0",
    "cte_max_recursion_depth": "1000",
    "windowing_use_high_precision": "ON",
    "restrict_fk_on_non_standard_key": "ON",
    "innodb_ft_min_token_size": "3",
    "innodb_ft_max_token_size": "84",
    "innodb_ft_enable_stopword": "ON",
    "ngram_token_size": "2",
}
"""The cluster gets these, unless they have this default."""

_NAMED: Final[Mapping[str, str]] = {
    "autocommit": "ON",
    "completion_type": "NO_CHAIN",
    "init_connect": "",
    "foreign_key_checks": "ON",
    "unique_checks": "ON",
    "sql_auto_is_null": "OFF",
    "sql_safe_updates": "OFF",
    "sql_select_limit": str(2**64 - 1),
    "max_join_size": str(2**64 - 1),
    "max_execution_time": "0",
    "sql_require_primary_key": "OFF",
    "sql_generate_invisible_primary_key": "OFF",
    "innodb_default_row_format": "dynamic",
    "innodb_ft_server_stopword_table": "",
    "innodb_ft_user_stopword_table": "",
    "mandatory_roles": "",
    "activate_all_roles_on_login": "OFF",
    "default_collation_for_utf8mb4": "utf8mb4_0900_ai_ci",
}
"""These would change the copy itself, need objects that are not copied, or are no options of the server."""

_SQL_MODES: Final = frozenset(
    [
        "REAL_AS_FLOAT",
        "PIPES_AS_CONCAT",
        "ANSI_QUOTES",
        "IGNORE_SPACE",
        "ONLY_FULL_GROUP_BY",
        "NO_UNSIGNED_SUBTRACTION",
        "NO_DIR_IN_CREATE",
        "ANSI",
        "NO_AUTO_VALUE_ON_ZERO",
        "NO_BACKSLASH_ESCAPES",
        "STRICT_TRANS_TABLES",
        "STRICT_ALL_TABLES",
        "NO_ZERO_IN_DATE",
        "NO_ZERO_DATE",
        "ALLOW_INVALID_DATES",
        "ERROR_FOR_DIVISION_BY_ZERO",
        "TRADITIONAL",
        "HIGH_NOT_PRECEDENCE",
        "NO_ENGINE_SUBSTITUTION",
        "PAD_CHAR_TO_FULL_LENGTH",
        "TIME_TRUNCATE_FRACTIONAL",
    ]
)
_PACKET_BYTES: Final = 64 << 20
_PROBES: Final = range(946_684_800, 1_900_000_000, 7 * 86_400)
"""The times at which two zones are compared: each week from 2000 to 2030."""


def _carried(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the server's values of the carried settings, as a cluster spells them."""
    found = {"transaction_isolation": variables.get("tx_isolation", "")}
    found |= {name: variables[name] for name in _CARRIED if name in variables}
    found["sql_mode"] = ",".join(each for each in found["sql_mode"].split(",") if each in _SQL_MODES)
    found["lower_case_table_names"] = min(found["lower_case_table_names"], "1")
    for name in ("character_set_server", "collation_server"):
        charset, separator, rest = found[name].partition("_")
        found[name] = ("utf8mb3" if charset == "utf8" else charset) + separator + rest
    if "uca1400" in found["collation_server"] or "nopad" in found["collation_server"]:
        del found["collation_server"]
    return found


def read(
    session: "pymysql.Connection[Any]", variables: Mapping[str, str]
) -> tuple[dict[str, str], list[Item]]:
    """Return the cluster's parameters, and the inventory's items for them and for what is not carried."""
    carried = _carried(variables)
    settings = {name: value for name, value in carried.items() if value != _CARRIED[name]}
    if int(variables["max_allowed_packet"]) > _PACKET_BYTES:
        settings["max_allowed_packet"] = variables["max_allowed_packet"]
    if variables["event_scheduler"] != "ON":
        settings["event_scheduler"] = "OFF"
    if zone := _zone(session, variables):
        settings["default_time_zone"] = zone
    items = [Item(_KIND, f"{name}={value}") for name, value in settings.items()]
    return settings, [*items, *_not_carried(variables, carried, zone)]


def _not_carried(variables: Mapping[str, str], carried: Mapping[str, str], zone: str) -> Iterator[Item]:
    def named(name: str, advice: str) -> Item:
        return Item(_KIND, name, Handling.NAMED, advice)

    for name, default in _NAMED.items():
        if variables.get(name, default) != default:
            # The statements of init_connect may hold secrets.
            shown = name if name == "init_connect" else f"{name}={variables[name]}"
            yield named(shown, "the cluster has MySQL's default. If the application needs this, set it there")
    if lost := set(variables["sql_mode"].split(",")) - _SQL_MODES - {"", "NO_AUTO_CREATE_USER"}:
        yield named("sql_mode", f"MySQL 8 lacks {', '.join(sorted(lost))}. Test the application without that")
    if "collation_server" not in carried:
        yield named("collation_server", "MySQL lacks it. Name a collation in CREATE DATABASE")
    if variables["time_zone"] == "SYSTEM" and zone != "+00:00":
        outcome = (
            f"the cluster has {zone}, with the same offsets" if zone else "no known zone has its offsets"
        )
        yield named(
            f"time_zone=SYSTEM ({variables['system_time_zone']})",
            f"{outcome}. Set default_time_zone to the zone's name, and create events again, which keep SYSTEM",
        )


def _offsets(session: "pymysql.Connection[Any]") -> list[timedelta]:
    local = ", ".join(f"from_unixtime({each})" for each in _PROBES)
    rows_of(session, "SET time_zone = @@global.time_zone")
    [times] = rows_of(session, f"SELECT {local}")
    return [
        it.replace(tzinfo=UTC) - datetime.fromtimestamp(at, UTC)
        for it, at in zip(times, _PROBES, strict=True)
    ]


def _zone(session: "pymysql.Connection[Any]", variables: Mapping[str, str]) -> str:
    """Return the server's time zone. It tells only an abbreviation of its machine's, so that is found by its offsets."""
    if variables["time_zone"] != "SYSTEM":
        return variables["time_zone"]
    offsets = _offsets(session)
    if len(set(offsets)) == 1:
        minutes = offsets[0] // timedelta(minutes=1)
        return f"{'-' if minutes < 0 else '+'}{abs(minutes) // 60:02}:{abs(minutes) % 60:02}"
    for zone in map(pytz.timezone, pytz.common_timezones):
        if all(
            datetime.fromtimestamp(at, zone).utcoffset() == it
            for it, at in zip(offsets, _PROBES, strict=True)
        ):
            return str(zone)
    return ""


def setting_differences(
    source: "pymysql.Connection[Any]", cluster: "pymysql.Connection[Any]"
) -> Iterator[Difference]:
    """Compare the settings in effect. `sixfold up --set` overrides a cluster's parameters."""
    variables = [dict(rows_of(each, "SHOW GLOBAL VARIABLES")) for each in (source, cluster)]
    old, new = map(_carried, variables)
    zones = [each["time_zone"] for each in variables]
    if (zones[0] != zones[1] or "SYSTEM" in zones) and _offsets(source) != _offsets(cluster):
        yield Difference(f"{_KIND} time_zone", f"{zones[0]} at the source has other offsets than {zones[1]}")
    for name in sorted(old.keys() & new.keys()):
        if old[name] != new[name]:
            yield Difference(
                f"{_KIND} {name}", f"{old[name]!r} at the source, and {new[name]!r} in the cluster"
            )
