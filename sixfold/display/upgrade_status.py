"""The text that describes an engine upgrade, for `status` and `upgrade`."""

from typing import Final

from rich.text import Text

from cluster.states import Step
from proto.status_pb2 import ClusterStatus
from proto.upgrades_pb2 import Upgrade

_STEPS: Final[dict[str, str]] = {
    Step.PREPARING: "downloading and checking",
    Step.REHEARSING: "rehearsing on a clone",
    Step.STOPPING: "stopping the writer",
    Step.UPGRADING: "upgrading the data",
    Step.STARTING: "starting the writer",
    Step.RESTARTING: "restarting the instances one at a time",
}


def is_running(upgrade: Upgrade) -> bool:
    return upgrade.step in _STEPS


def step_text(upgrade: Upgrade) -> str:
    return _STEPS.get(upgrade.step, upgrade.step)


def upgrade_notes(status: ClusterStatus) -> list[Text]:
    upgrade = status.upgrade
    what = f"{'dry run of the ' if upgrade.dry_run else ''}upgrade from {upgrade.from_version} to {upgrade.to_version}"
    if is_running(upgrade):
        detail = f" ({upgrade.waits_for})" if upgrade.waits_for else ""
        return [Text(f"The {what} is running: {step_text(upgrade)}{detail}.", style="yellow")]
    if upgrade.step == Step.FAILED:
        return [Text(f"The last {what} failed: {upgrade.problem}", style="dim")]
    return []
