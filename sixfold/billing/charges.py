"""Prices the usage. Each line is rounded to the cent, and a total is the sum of its lines. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from decimal import ROUND_HALF_UP, Decimal
from typing import Final, NamedTuple

from sixfold.billing.prices import Prices

_CENT: Final = Decimal("0.01")
_ZERO: Final = Decimal(0)


@dataclass(frozen=True, slots=True)
class Quantities:
    """Billable usage, in the units of AWS's prices."""

    instance_hours: Mapping[str, Decimal] = field(default_factory=dict)
    """Hours by instance class. Each class must have a price."""
    acu_hours: Decimal = _ZERO
    storage_gib_months: Decimal = _ZERO
    high_water_gib_months: Decimal = _ZERO
    """Not billed, because Aurora bills only the space in use."""
    requests: Decimal = _ZERO
    backup_gib_months: Decimal = _ZERO
    transfer_gib: Decimal = _ZERO


class Charge(NamedTuple):
    """One line of the bill, with its cost under both storage configurations."""

    item: str
    quantity: Decimal
    unit: str
    standard: Decimal
    io_optimized: Decimal


def charges(used: Quantities, prices: Prices) -> list[Charge]:
    standard, optimized = prices.standard, prices.io_optimized
    lines = []
    for name, hours in sorted(used.instance_hours.items()):
        rates = (prices.instance_hour[name] * each.instance_factor for each in (standard, optimized))
        lines.append(_charge(name, hours, "hours", *rates))
    if used.acu_hours:
        lines.append(
            _charge("db.serverless", used.acu_hours, "ACU-hours", standard.acu_hour, optimized.acu_hour)
        )
    storage = standard.storage_gib_month, optimized.storage_gib_month
    request = standard.million_requests / 10**6, optimized.million_requests / 10**6
    return [
        *lines,
        _charge("storage", used.storage_gib_months, "GiB-months", *storage),
        _charge("I/O", used.requests, "requests", *request),
        _charge("backup", used.backup_gib_months, "GiB-months", *[prices.backup_gib_month] * 2),
        _charge("transfer", used.transfer_gib, "GiB", *[prices.transfer_gib] * 2),
    ]


def totals(lines: list[Charge]) -> tuple[Decimal, Decimal]:
    """Return the totals for Standard and for I/O-Optimized."""
    zero = _ZERO.quantize(_CENT)
    return sum((each.standard for each in lines), zero), sum((each.io_optimized for each in lines), zero)


def _charge(item: str, quantity: Decimal, unit: str, *rates: Decimal) -> Charge:
    return Charge(item, quantity, unit, *((quantity * rate).quantize(_CENT, ROUND_HALF_UP) for rate in rates))
