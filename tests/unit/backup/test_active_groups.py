"""A backup asks only the groups that may have new log."""

import pytest

from tests.unit.backup.backed_up_deployment import GROUP_PAGES, BackedUpDeployment, backed_up
from tests.unit.volume_client.volume_world import VOLUME, page
from volume.errors import QuorumLost


@backed_up
async def test_only_a_read_quorum_proves_that_a_group_is_unchanged(it: BackedUpDeployment) -> None:
    await it.enable()
    await it.write(6, groups=6)
    await it.check()
    nodes, mark = it.backups.context.nodes, it.backups.uploaders["main"].log.end.mark
    assert await nodes.active_groups(VOLUME, mark) == [0]
    await it.volume.durable(it.volume.commit({4 * GROUP_PAGES + 1: page("new")}))
    assert await nodes.active_groups(VOLUME, mark) == [0, 4]
    for name in "abcd":
        await it.world.nodes[name].drop_segment(VOLUME, 2, 2)
    assert await nodes.active_groups(VOLUME, mark) == [0, 2, 4]
    with pytest.raises(QuorumLost, match="pg2"):
        await it.backups.uploaders["main"].catch_up()
