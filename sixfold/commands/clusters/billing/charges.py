"""Converts metered usage into billable quantities, and prices them. Pure.

Each line is rounded to the cent, and a total is the sum of its lines.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from decimal import ROUND_HALF_UP, Decimal
from typing import Final, NamedTuple

from cluster.usage import SCALED
from proto.meter_pb2 import Usage
from sixfold.commands.clusters.billing.prices import Prices
from volume.limits import GIB

SERVERLESS: Final = "db.serverless"
_HOUR_S: Final = 3600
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
        lines.append(_charge(SERVERLESS, used.acu_hours, "ACU-hours", standard.acu_hour, optimized.acu_hour))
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


def quantities(
    usage: Usage, prices: Prices, class_of: Callable[[str], str], acus: Decimal, ahead_s: float = 0.0
) -> Quantities:
    """Return the billable quantities, projected `ahead_s` into the future.

    `class_of` maps an instance's size to the class that it is billed as. `acus` is the capacity of a
    serverless instance whose capacity was not metered.

    In the projection, instances and storage stay as they are, and each instance keeps its mean capacity. I/O
    and transfer continue at their mean rate, taken over at least an hour.
    """
    hours: defaultdict[str, Decimal] = defaultdict(Decimal)
    acu_s = 0.0
    for each in usage.instances:
        more_s = max(0.0, ahead_s - each.prepaid_s) if each.runs else 0.0
        if each.size != SCALED:
            hours[class_of(each.size)] += _exact(each.seconds + more_s) / _HOUR_S
        elif each.seconds:
            acu_s += each.acu_s * (1 + more_s / each.seconds)
    acu_hours = hours.pop(SERVERLESS, 0) * acus + _exact(acu_s) / _HOUR_S
    growth = 1 + ahead_s / max(usage.seconds, _HOUR_S) if any(it.runs for it in usage.instances) else 1

    def gib_months(byte_s: float, present_bytes: float) -> Decimal:
        return _exact(byte_s + present_bytes * ahead_s) / GIB / _HOUR_S / prices.hours_per_month

    return Quantities(
        hours,
        acu_hours,
        gib_months(usage.used_byte_s, usage.used_bytes),
        gib_months(usage.high_water_byte_s, usage.high_water_bytes),
        Decimal(round((usage.reads + usage.writes) * growth)),
        gib_months(usage.backup_byte_s, usage.backup_bytes),
        _exact(usage.region_bytes * growth) / GIB,
    )


def _exact(value: float) -> Decimal:
    return Decimal(repr(value))
