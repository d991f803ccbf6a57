"""Prints a bill as a table."""

from decimal import Decimal
from typing import Any

from rich import box
from rich.table import Column, Table
from rich.text import Text

from sixfold.commands.clusters.billing.estimate import TARIFFS
from sixfold.display.output import console


def print_bill(found: dict[str, Any]) -> None:
    periods = ["so_far"] if found["is_over"] else ["so_far", "projected"]
    headings = ["Standard", "I/O-Optimized"]
    if not found["is_over"]:
        headings = [f"{when}\n{tariff}" for when in ("so far", "projected") for tariff in headings]
    columns = (Column(each, justify="right") for each in headings)
    table = Table("", "used", *columns, box=box.SIMPLE_HEAD, padding=0, show_edge=False)

    def add(name: str, used: str, parts: list[dict[str, Any]], style: str = "") -> None:
        money = (f"{part[tariff]:,}" for part in parts for tariff in TARIFFS)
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
