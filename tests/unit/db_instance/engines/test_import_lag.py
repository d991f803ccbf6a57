"""An import's lag is the age of the oldest position that has not arrived."""

from cluster.imports import ImportStatus
from db_instance.engines.import_lag import ImportLag


async def test_the_lag_is_unknown_until_the_first_sample_has_arrived():
    lag = ImportLag()

    async def measure(now_s, *, end, applied):
        async def has_arrived(position):
            return position <= applied

        status = await lag.measure(ImportStatus("", ""), end, now_s, has_arrived)
        return status.lag_s, status.is_catching_up

    assert await measure(10, end=500, applied=1) == (0, True)
    assert await measure(11, end=600, applied=499) == (1, True)
    assert await measure(15, end=600, applied=500) == (4, False)
    assert await measure(16, end=700, applied=700) == (0, False)
