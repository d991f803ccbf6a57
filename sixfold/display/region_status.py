"""What commands show about the regions of a global database."""

from rich.table import Table
from rich.text import Text

from cluster.regions import cluster_option
from cluster.states import REGION_OK
from proto.regions_pb2 import GlobalStatus
from sixfold.display.output import new_table
from sixfold.display.way_back import exact_time


def own_cluster_option(regions: GlobalStatus) -> str:
    return _cluster_option_in(regions, regions.own)


def _cluster_option_in(regions: GlobalStatus, region: str) -> str:
    return cluster_option(next((each.cluster for each in regions.members if each.name == region), ""))


def regions_table(regions: GlobalStatus) -> Table:
    table = new_table("region", "role", "SQL", "lag", "state")
    for each in regions.members:
        table.add_row(
            f"{each.name} (this)" if each.name == regions.own else each.name,
            each.role,
            each.sql,
            f"{each.lag_s:.2f} s" if each.HasField("lag_s") else "-",
            Text(each.state, style="green" if each.state == REGION_OK else "yellow"),
        )
    return table


def backup_warning(regions: GlobalStatus) -> str:
    """Return a warning if the primary region has no backup, and otherwise an empty string."""
    if not any(each.name == regions.primary and each.lacks_backup for each in regions.members):
        return ""
    return (
        f"The primary region {regions.primary} has no backup. Each region has its own:"
        f" run `sixfold backups enable URL{_cluster_option_in(regions, regions.primary)}` in {regions.primary}, with an empty location."
    )


def region_notes(regions: GlobalStatus) -> list[Text]:
    notes, option = [], own_cluster_option(regions)
    if warning := backup_warning(regions):
        notes.append(Text(warning, style="yellow"))
    if regions.is_local:
        clusters = ", ".join(f"{each.name} is {each.cluster}" for each in regions.members)
        line = f"All regions are clusters of this deployment ({clusters}). They share its disks, and are lost with them."
        notes.append(Text(line, style="yellow"))
    if regions.trouble:
        start_again = (
            "Delete all its instances through the RDS API and add new ones"
            if regions.is_local
            else "Run `sixfold regions follow` with an empty --dir"
        )
        way_out = f"{start_again}, or detach this region with `sixfold regions remove{option}`."
        notes.append(Text(f"{regions.own} cannot replicate: {regions.trouble}. {way_out}", style="red"))
    if any(each.holds_commits for each in regions.members):
        why = f"no secondary region is within {regions.max_lag_s:g} s of {regions.primary}"
        line = f"Commits are blocked: {why}. Unblock them with `sixfold regions set{option} --max-lag off`."
        notes.append(Text(line, style="red"))
    for name in regions.lost:
        how = f"open it with `sixfold restore {name} NEW`, or free its space with `sixfold snapshots delete {name}`"
        line = f"The snapshot {name} has this region's commits that were not replicated before a promotion: {how}."
        notes.append(Text(line, style="yellow"))
    return notes


def primary_changes(regions: GlobalStatus) -> list[tuple[float, str]]:
    """Return the time and a description of each change of the primary region."""
    lines = []
    for each in regions.primary_terms:
        how = f"promoted with all commits up to {exact_time(each.cut_s)}" if each.cut_s else "a switchover"
        line = f"{each.primary} became the primary: {how if each.term > 1 else 'initial primary'}"
        lines.append((each.since_s, line))
    return lines
