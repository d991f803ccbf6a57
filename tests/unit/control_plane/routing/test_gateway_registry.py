import asyncio

from cluster.capacity import GatewayCounts
from control_plane.routing.gateway_registry import GatewayRegistry
from tests.simulation.sim_clock import SimClock
from tests.simulation.virtual_loop import run


def test_a_gateway_that_has_stopped_polling_is_forgotten_and_must_report_again():
    async def main():
        registry = GatewayRegistry(SimClock(), lambda: None)

        def poll(gateway):
            with registry.asking(gateway):
                pass

        names = ("gone", "never polled", "waiting", "live")
        for name in names:
            registry.note(name, {"main": GatewayCounts("main", sessions=1)})
        poll("gone")
        with registry.asking("waiting"):
            await asyncio.sleep(60)
            poll("live")
            assert not any(map(registry.lacks_report, names))
            await asyncio.sleep(3000)
            poll("live")
            assert list(filter(registry.lacks_report, names)) == ["gone", "never polled"]
            assert registry.heard() == ["waiting", "live"]
            assert registry.sum_of("main").sessions == 2

    run(main())
