"""Reads a price file. prices.toml is the one that ships with Sixfold."""

import re
import tomllib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, fields
from decimal import Decimal
from pathlib import Path
from typing import Any, Final

from cluster.errors import CommandFailed
from runtime.files.user_files import read_text
from volume.errors import InvalidRequest

OWN_PRICES: Final = Path(__file__).with_name("prices.toml")

_PRICE_MAX: Final = 10**9


class BadPrices(CommandFailed):
    """The price file is invalid. The message says what to change."""


@dataclass(frozen=True, slots=True)
class Tariff:
    """The prices of one storage configuration: Standard or I/O-Optimized."""

    instance_factor: Decimal
    acu_hour: Decimal
    storage_gib_month: Decimal
    million_requests: Decimal


@dataclass(frozen=True, slots=True)
class Prices:
    """The contents of a price file."""

    source: str
    date: str
    currency: str
    hours_per_month: Decimal
    backup_gib_month: Decimal
    transfer_gib: Decimal
    standard: Tariff
    io_optimized: Tariff
    instance_hour: Mapping[str, Decimal]


def read_prices(path: Path = OWN_PRICES) -> Prices:
    try:
        return _prices(tomllib.loads(read_text(path), parse_float=Decimal))
    except OSError as error:
        problem = str(error.strerror)
    except (ValueError, RecursionError) as error:
        problem = f"it is not TOML: {error}"
    except (BadPrices, InvalidRequest) as error:
        problem = str(error)
    raise BadPrices(
        f"prices in {path}: {problem}. `sixfold clusters bill --show-prices` prints a file to begin with"
    )


def _prices(found: dict[str, Any]) -> Prices:
    _check_keys(found, "", (each.name for each in fields(Prices)))
    numbers = [_number(found[key], key) for key in ("hours_per_month", "backup_gib_month", "transfer_gib")]
    hours, backup, transfer = numbers
    if hours < 1:
        raise BadPrices("hours_per_month must be at least 1; AWS takes 730")
    classes = _table(found, "instance_hour")
    return Prices(
        _text(found, "source"),
        _text(found, "date"),
        _text(found, "currency"),
        hours,
        backup,
        transfer,
        _tariff(found, "standard"),
        _tariff(found, "io_optimized"),
        {name: _class_price(name, price) for name, price in classes.items()},
    )


def _text(found: dict[str, Any], name: str) -> str:
    if re.search("[\udc80-\udcff]", text := str(found[name])):
        raise BadPrices(f"{name} has another encoding, such as Windows-1252: save the file as UTF-8")
    return text


def _class_price(name: str, price: object) -> Decimal:
    if isinstance(price, dict):
        raise BadPrices('put each class of [instance_hour] in quotes, as in "db.r6g.large" = 0.26')
    return _number(price, name)


def _tariff(found: dict[str, Any], name: str) -> Tariff:
    table = _table(found, name)
    _check_keys(table, f"{name}.", (each.name for each in fields(Tariff)))
    return Tariff(**{key: _number(value, f"{name}.{key}") for key, value in table.items()})


def _table(found: dict[str, Any], name: str) -> dict[str, Any]:
    if not isinstance(table := found[name], dict):
        raise BadPrices(f"{name} must be a table that begins with the line [{name}]")
    return table


def _check_keys(table: dict[str, Any], prefix: str, names: Iterable[str]) -> None:
    wanted = list(names)
    for key in sorted(table.keys() - set(wanted)):
        raise BadPrices(f"{prefix}{key} is unknown; there are {', '.join(wanted)}")
    for key in sorted(set(wanted) - table.keys()):
        raise BadPrices(f"{prefix}{key} is missing")


def _number(value: object, name: str) -> Decimal:
    is_number = isinstance(value, int | Decimal) and not isinstance(value, bool)
    if not (is_number and (number := Decimal(str(value))).is_finite() and 0 <= number <= _PRICE_MAX):
        raise BadPrices(f"{name} must be a number from 0 to {_PRICE_MAX}, without quotes, as in 0.26")
    return number
