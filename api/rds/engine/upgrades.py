"""The major upgrade that `ModifyDBCluster` starts when `EngineVersion` names a later series."""

from api.control_client import ControlClient
from api.errors import invalid_combination
from api.rds.engine.versions import check_release, checked_series, running_series, version_of
from api.rds.inventory import read_inventory
from api.records import Fields, put_records
from api.unenforced import Unenforced
from cluster.engine import EngineName
from cluster.engines.aurora_versions import RUNS_AS
from cluster.engines.software import OFFERED, version_key
from cluster.states import Step
from proto import clusters_pb2 as pb
from proto.upgrades_pb2 import StartUpgradeRequest


def upgrade_target(cluster: pb.Cluster, record: Fields, given: Fields) -> str:
    """Return the series to which the request upgrades the cluster; empty if it at most changes the label."""
    engine, label = EngineName(cluster.engine), given.get("EngineVersion")
    if not label or version_key(series := checked_series(engine, label)) <= version_key(
        running_series(cluster)
    ):
        return ""
    is_allowed = given.get("AllowMajorVersionUpgrade")
    if not is_allowed and label == version_of(cluster, record):
        return ""
    if series not in OFFERED[engine]:
        raise invalid_combination(f"Cannot upgrade to {label}: Sixfold offers {', '.join(OFFERED[engine])}")
    check_release(engine, label, Unenforced(record))
    if cluster.has_regions:
        raise invalid_combination(
            f"Cannot upgrade to {label}: regions cannot replicate across major versions. Remove the secondary"
            " clusters, upgrade, and add new ones"
        )
    # Terraform would retry InvalidDBClusterStateFault, although nothing changes this state.
    needs = [] if is_allowed else ["AllowMajorVersionUpgrade"]
    if cluster.stopped or not cluster.instance:
        needs.append(f"a running instance in {cluster.name}")
    if needs:
        raise invalid_combination(f"version {label} is a major upgrade, which needs {' and '.join(needs)}")
    return series


async def start_upgrade(control: ControlClient, cluster: str, series: str, label: str) -> None:
    """Start the upgrade, and store a label that takes effect once the cluster runs the new series."""
    await control.change(StartUpgradeRequest(cluster=cluster, version=series))
    record = (await read_inventory(control)).record("cluster", cluster)
    await put_records(control, record.with_fields({"EngineVersion": label, RUNS_AS: series}).saved())


def is_upgrading(cluster: pb.Cluster) -> bool:
    return cluster.upgrade.step not in ("", Step.DONE, Step.FAILED) and not cluster.upgrade.dry_run
