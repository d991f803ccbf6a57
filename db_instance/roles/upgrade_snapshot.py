"""Takes a snapshot before a newer engine upgrades the volume's data.

The writer does this itself, so it also happens when a stopped cluster starts, and after a failover to newer binaries.
"""

import time
from collections.abc import Callable
from typing import Final

from clients.control import take_snapshot
from cluster.engine import EngineUpgrade
from cluster.volume_names import as_user_name
from db_instance.engines.engine import EngineError
from db_instance.roles.role import InstanceContext, events
from volume.errors import InvalidRequest, NotAllowed, VolumeError
from volume.ids import Lsn

_RETRY_S: Final = (0.5, 10.0)
_NAME_MAX: Final = 63


def snapshot_name(volume: str, upgrade: EngineUpgrade, now_s: float) -> str:
    """Return the snapshot's name. It contains the time, because a cluster may repeat an upgrade after a backtrack."""
    suffix = (
        f"-before-{upgrade.to_version.replace('.', '-')}-{time.strftime('%Y%m%d-%H%M%S', time.gmtime(now_s))}"
    )
    return as_user_name(volume)[: _NAME_MAX - len(suffix)] + suffix


async def snapshot_before(
    upgrade: EngineUpgrade, context: InstanceContext, volume: str, lsn: Lsn, on_wait: Callable[[str], None]
) -> EngineUpgrade:
    """Retry until the snapshot exists; `on_wait` gets the reason. Raises EngineError if the control plane refuses it."""
    delay_s, longest_s = _RETRY_S
    while True:
        name = snapshot_name(volume, upgrade, context.clock.now())
        try:
            await take_snapshot(context.transport, context.config.control, volume, name, lsn)
            return upgrade._replace(snapshot=name, needs_snapshot=False)
        except (InvalidRequest, NotAllowed) as error:
            raise EngineError(
                f"the upgrade to {upgrade.to_version} needs a snapshot first: {error}"
            ) from error
        except VolumeError as error:
            events.warning("upgrade.no_snapshot_yet", reason=str(error))
            on_wait(str(error))
        await context.clock.sleep(delay_s * context.rng.uniform(0.5, 1.0))
        delay_s = min(longest_s, 2 * delay_s)
