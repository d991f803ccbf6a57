"""`sixfold bill`: what the clusters would have cost in Aurora."""

import json
import re
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Final

import typer
from rich import box
from rich.table import Column, Table
from rich.text import Text

from cluster.usage import SCALED
from launcher.data_directory import DataDirectory
from proto.meter_pb2 import GetUsageReply, GetUsageRequest, Usage
from sixfold.billing.charges import SERVERLESS, Quantities, charges, quantities, totals
from sixfold.billing.prices import OWN_PRICES, Prices, read_prices
from sixfold.control_client import SLOW_S_MAX
from sixfold.display.output import console
from sixfold.errors import CommandFailed
from sixfold.options import DEFAULT_DIR, Control, Dir, connect

DEFAULT_CLASS: Final = "db.r6g.large"
_ACUS_MAX: Final = 256
_TARIFFS: Final = ("standard", "io_optimized")


def bill(
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
    cluster: Annotated[str, typer.Option(metavar="NAME", help="Show only this cluster.")] = "",
    month: Annotated[
        str, typer.Option(metavar="YYYY-MM", help="The month to show (UTC). Default: the current month.")
    ] = "",
    prices: Annotated[
        Path | None,
        typer.Option(metavar="FILE", envvar="SIXFOLD_PRICES", help="A file with your own prices."),
    ] = None,
    size: Annotated[
        str,
        typer.Option(
            "--class",
            metavar="CLASS",
            help="Instance class to assume where none was set through the RDS API.",
        ),
    ] = DEFAULT_CLASS,
    acus: Annotated[
        float,
        typer.Option(
            metavar="N",
            help="ACUs to assume for db.serverless instances in clusters without a maximum capacity.",
        ),
    ] = 0.5,
    show_prices: Annotated[
        bool, typer.Option("--show-prices", help="Print the built-in price list.")
    ] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print JSON.")] = False,
) -> None:
    """Estimate this month's cost of the clusters on Aurora Standard and I/O-Optimized."""
    if show_prices:
        print(OWN_PRICES.read_text(), end="")
        return
    rates, size = read_prices(prices or OWN_PRICES), size.strip()
    if size not in (known := [*rates.instance_hour, SERVERLESS]):
        raise CommandFailed(f"the price list has no class {size!r}: set --class to one of {', '.join(known)}")
    if not 0 <= acus <= _ACUS_MAX:
        raise CommandFailed(f"--acus must be between 0 and {_ACUS_MAX}")
    month = _parse_month(month)
    with connect(dir, control) as client:
        reply = client.ask(GetUsageRequest(month=month), GetUsageReply, SLOW_S_MAX)
    found = _bill(reply, _selected_usage(reply, cluster, dir, control), rates, size, Decimal(str(acus)))
    if as_json:
        print(json.dumps(found, indent=2, default=lambda number: f"{number:f}"))
    else:
        _print(found)


def _parse_month(text: str) -> str:
    if found := re.fullmatch(r"([0-9]{4})[-/](0?[1-9]|1[0-2])", text.strip()):
        return f"{found[1]}-{found[2]:0>2}"
    if text:
        raise CommandFailed(f"invalid month {text!r}: use YYYY-MM, such as 2026-03")
    return ""


def _selected_usage(reply: GetUsageReply, cluster: str, dir: Path, control: str | None) -> list[Usage]:
    if not reply.usage:
        raise CommandFailed(
            f"no usage was recorded in {reply.month}; months with usage: {', '.join(reply.months) or 'none'}"
        )
    if cluster and not control:
        cluster = DataDirectory(dir).load().resolve_cluster(cluster)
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
            period: {tariff: sum(each[period][tariff] for each in clusters) for tariff in _TARIFFS}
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
        **dict(zip(_TARIFFS, totals(lines), strict=True)),
    }


def _rounded(quantity: Decimal) -> Decimal:
    return round(quantity, 9).normalize()


def _print(found: dict[str, Any]) -> None:
    periods = ["so_far"] if found["is_over"] else ["so_far", "projected"]
    headings = ["Standard", "I/O-Optimized"]
    if not found["is_over"]:
        headings = [f"{when}\n{tariff}" for when in ("so far", "projected") for tariff in headings]
    columns = (Column(each, justify="right") for each in headings)
    table = Table("", "used", *columns, box=box.SIMPLE_HEAD, padding=0, show_edge=False)

    def add(name: str, used: str, parts: list[dict[str, Any]], style: str = "") -> None:
        money = (f"{part[tariff]:,}" for part in parts for tariff in _TARIFFS)
        table.add_row(Text(name), used, *money, style=style)

    for cluster in found["clusters"]:
        parts = [cluster[each] for each in periods]
        add(cluster["name"] + " (deleted)" * cluster["deleted"], "", parts, "bold")
        if cluster["paused_seconds"]:
            add("  paused", _amount(Decimal(cluster["paused_seconds"]) / 3600, "hours"), [], "dim")
        for lines in zip(*(part["lines"] for part in parts), strict=True):
            add(f"  {lines[0]['item']}", _amount(lines[0]["quantity"], lines[0]["unit"]), list(lines))
            if lines[0]["item"] == "storage":
                add("    high water", _amount(parts[0]["high_water_gib_months"], lines[0]["unit"]), [], "dim")
    table.add_section()
    add("total", "", [found[each] for each in periods], "bold")
    prices = found["prices"]
    console.print(Text(f"Estimated Aurora cost for {found['month']}, in {prices['currency']}:"), table)
    for line in (*found["notes"], f"Prices as of {prices['date']}: {prices['source']}"):
        console.print(Text(line))


def _amount(quantity: Decimal, unit: str) -> str:
    return f"{quantity:,.0f} {unit}" if unit == "requests" else f"{quantity:,.3f} {unit}"
