"""When a reader restarts for the size of its overlay."""

import pytest

from db_instance.roles.reader import overlay_bytes_max
from volume.limits import GIB


@pytest.mark.parametrize(
    ("gib", "rebases", "has_clients", "disk_is_low", "restarts"),
    [
        (1000, True, False, False, False),
        (5, False, False, False, True),
        (5, False, True, False, False),
        (17, False, True, False, True),
        (2, True, True, True, True),
    ],
)
def test_clients_postpone_a_restart_while_the_disk_has_room(gib, rebases, has_clients, disk_is_low, restarts):
    limit = overlay_bytes_max(rebases=rebases, has_clients=has_clients, disk_is_low=disk_is_low)
    assert (gib * GIB > limit) == restarts
