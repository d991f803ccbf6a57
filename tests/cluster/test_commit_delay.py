"""PostgreSQL's `commit_delay` follows the load of the storage nodes' disks."""

from tests.harness.engine_host import EngineHost
from tests.harness.waiting import wait_until_async


async def test_the_default_follows_the_disks_and_a_users_value_stays(host_folder):
    async with EngineHost(host_folder) as host:
        engine = await host.start()

        async def until_shown(requests_per_s, query, expected):
            async def is_shown():
                engine.group_commits(requests_per_s)
                return await host.sql(query) == [(expected,)]

            await wait_until_async(is_shown, interval_s=0.05)

        for requests_per_s, delay_us in (
            (500, "8000"),
            (50, "20000"),
            (16_000, "800"),
            (500, "8000"),
            (0, "800"),
        ):
            await until_shown(requests_per_s, "SHOW commit_delay", delay_us)
        await host.sql("ALTER SYSTEM SET commit_delay = 7")
        await until_shown(500, "SHOW commit_delay", "7")
