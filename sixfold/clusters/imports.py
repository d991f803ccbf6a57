"""Completes or abandons an import, and reports the result as text or as JSON."""

import time
from dataclasses import asdict

from launcher.data_directory import DataDirectory
from operations.deployment.readiness import status_with_retry
from operations.importing.cluster import ImportingCluster
from operations.importing.cut_over import CutOver, SidesDiffer, abandon_import, cut_over_import
from operations.importing.findings import difference_lines, named_lines
from sixfold.display.output import console, counted, print_json, print_lines, text_output
from sixfold.engines import writer_connection_lines


def cut_over_and_report(
    cluster: ImportingCluster, accepted: list[str], *, abandon: bool, as_json: bool
) -> None:
    """With `as_json`, a refusal prints its differences too."""
    started_s = time.monotonic()

    def print_result(result: CutOver, *, is_done: bool) -> None:
        fields = {
            "cluster": cluster.name,
            "endpoint": status_with_retry(cluster.client, cluster.name).endpoint,
            "equal": not (abandon or result.differences),
            "compared": result.compared and asdict(result.compared),
            "follows": not is_done,
            "elapsed_s": time.monotonic() - started_s,
            "inventory": [each._asdict() for each in result.inventory],
            "differences": [it._asdict() | {"accepted": it.name in accepted} for it in result.differences],
        }
        print_json(result._asdict() | fields)

    try:
        with text_output(as_json=as_json):
            result = _abandon(cluster) if abandon else _cut_over(cluster, accepted, started_s)
    except SidesDiffer as refusal:
        if as_json:
            print_result(refusal.result, is_done=False)
        raise
    if as_json:
        print_result(result, is_done=True)


def _abandon(cluster: ImportingCluster) -> CutOver:
    abandon_import(cluster)
    console.out(
        f"{cluster.name} no longer follows its source. It may lack rows, and its sequences may be behind."
    )
    return CutOver()


def _cut_over(cluster: ImportingCluster, accepted: list[str], started_s: float) -> CutOver:
    result, outcome = cut_over_import(cluster, accepted), "equals its source"
    print_lines(named := named_lines(result.inventory))
    if result.differences:
        print_lines(["Accepted differences:", *difference_lines(result.differences)])
        outcome = f"has {counted(len(result.differences), 'accepted difference')} from its source"
    elif named:
        outcome += " except as listed above"
    status, elapsed_s = status_with_retry(cluster.client, cluster.name), time.monotonic() - started_s
    console.out(f"Cut over in {elapsed_s:.1f} s: {cluster.name} {outcome}, and no longer follows it.")
    print_lines(writer_connection_lines(status, DataDirectory(cluster.dir)))
    return result
