"""Queries and checks for clusters that import a database (cluster/imports.py). Pure."""

from cluster.imports import RECORD_PREFIX, Import, parse_import
from control_plane.state.state import State
from volume.errors import ImportRuns


def import_of(state: State, cluster: str) -> Import | None:
    record = state.memos.get(RECORD_PREFIX + cluster)
    return parse_import(record.json) if record else None


def check_no_import(state: State, cluster: str) -> None:
    """Raise ImportRuns if the cluster replicates a source.

    On another volume it would skip changes, and after its deletion the source would keep its log forever.
    """
    if (found := import_of(state, cluster)) and found.follows:
        raise ImportRuns(
            f"{cluster} is importing {found.source}: complete the import with `sixfold cut-over {cluster}`,"
            " or end it by adding --abandon"
        )
