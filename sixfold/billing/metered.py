"""Converts metered usage into billable quantities. Pure."""

from collections import defaultdict
from collections.abc import Callable
from decimal import Decimal
from typing import Final

from cluster.usage import SCALED
from proto.meter_pb2 import Usage
from sixfold.billing.charges import Quantities
from sixfold.billing.prices import Prices
from volume.limits import GIB

SERVERLESS: Final = "db.serverless"

_HOUR_S: Final = 3600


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
