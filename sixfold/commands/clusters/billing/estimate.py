"""Estimates what the clusters would have cost in Aurora."""

import re
from decimal import Decimal
from typing import Any, Final

from clients.deployment.control_client import SLOW_S_MAX
from cluster.errors import CommandFailed
from cluster.usage import SCALED
from proto.meter_pb2 import GetUsageReply, GetUsageRequest, Usage
from sixfold.commands.clusters.billing.charges import SERVERLESS, Quantities, charges, quantities, totals
from sixfold.commands.clusters.billing.prices import Prices
from sixfold.options import Deployment

DEFAULT_CLASS: Final = "db.r6g.large"
_ACUS_MAX: Final = 256
TARIFFS: Final = ("standard", "io_optimized")


def estimate_cost(
    deployment: Deployment, cluster: str, month: str, rates: Prices, size: str, acus: float
) -> dict[str, Any]:
    """Return the bill of one cluster, or of all if `cluster` is empty, as the fields of --json."""
    if size not in (known := [*rates.instance_hour, SERVERLESS]):
        raise CommandFailed(f"the price list has no class {size!r}: set --class to one of {', '.join(known)}")
    if not 0 <= acus <= _ACUS_MAX:
        raise CommandFailed(f"--acus must be between 0 and {_ACUS_MAX}")
    request = GetUsageRequest(month=_parse_month(month))
    with deployment.connect() as client:
        reply = client.ask(request, GetUsageReply, SLOW_S_MAX)
    return _bill(reply, _selected_usage(reply, cluster, deployment), rates, size, Decimal(str(acus)))


def _parse_month(text: str) -> str:
    if found := re.fullmatch(r"([0-9]{4})[-/](0?[1-9]|1[0-2])", text.strip()):
        return f"{found[1]}-{found[2]:0>2}"
    if text:
        raise CommandFailed(f"invalid month {text!r}: use YYYY-MM, such as 2026-03")
    return ""


def _selected_usage(reply: GetUsageReply, cluster: str, deployment: Deployment) -> list[Usage]:
    if not reply.usage:
        raise CommandFailed(
            f"no usage was recorded in {reply.month}; months with usage: {', '.join(reply.months) or 'none'}"
        )
    if cluster and not deployment.control:
        cluster = deployment.data_dir.load().resolve_cluster(cluster)
    chosen = [each for each in reply.usage if cluster in ("", each.cluster)]
    if not chosen:
        names = ", ".join(each.cluster for each in reply.usage)
        raise CommandFailed(f"the bill for {reply.month} has no cluster {cluster!r}; it has {names}")
    return chosen


def _bill(
    reply: GetUsageReply, chosen: list[Usage], prices: Prices, default_class: str, acus: Decimal
) -> dict[str, Any]:
    def class_of(size: str) -> str:
        if size in (SERVERLESS, SCALED):
            return SERVERLESS
        return size if size in prices.instance_hour else default_class

    clusters: list[dict[str, Any]] = [
        {
            "name": usage.cluster,
            "deleted": bool(reply.left_s) and not usage.exists,
            "reads": round(usage.reads),
            "writes": round(usage.writes),
            "paused_seconds": round(usage.paused_s),
            "instances": [
                {
                    "name": each.instance,
                    "class": class_of(each.size),
                    "seconds": round(each.seconds),
                    "acu_seconds": round(each.acu_s, 1),
                }
                for each in usage.instances
            ],
            "so_far": _period(quantities(usage, prices, class_of, acus), prices),
            "projected": _period(quantities(usage, prices, class_of, acus, reply.left_s), prices),
        }
        for usage in chosen
    ]
    sizes = {each.size for usage in chosen for each in usage.instances} - {SCALED}
    return {
        "month": reply.month,
        "is_over": not reply.left_s,
        "prices": {"source": prices.source, "date": prices.date, "currency": prices.currency},
        "clusters": clusters,
        **{
            period: {tariff: sum(each[period][tariff] for each in clusters) for tariff in TARIFFS}
            for period in ("so_far", "projected")
        },
        "notes": [_note(each, class_of(each), acus) for each in sorted(sizes - prices.instance_hour.keys())],
    }


def _note(size: str, billed_as: str, acus: Decimal) -> str:
    if size == SERVERLESS:
        return f"Serverless instances without a maximum capacity are billed as {acus} ACU (--acus)."
    billed_as += f" with {acus} ACU" if billed_as == SERVERLESS else ""
    if size:
        return f"The price list has no {size}, so it is billed as {billed_as}: add it with --prices."
    return f"Instances without a class are billed as {billed_as} (--class)."


def _period(used: Quantities, prices: Prices) -> dict[str, Any]:
    lines = charges(used, prices)
    return {
        "lines": [each._replace(quantity=_rounded(each.quantity))._asdict() for each in lines],
        "high_water_gib_months": _rounded(used.high_water_gib_months),
        **dict(zip(TARIFFS, totals(lines), strict=True)),
    }


def _rounded(quantity: Decimal) -> Decimal:
    return round(quantity, 9).normalize()
