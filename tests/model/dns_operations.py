"""The operation of the model-based test that starts a DNS server, and the check of its answers."""

from functools import partial

import dns.exception
import dns.message
import dns.query

from cluster.routing.endpoint import domain_of
from runtime.network.addresses import host_and_port
from sixfold.local.dns import dns_address
from tests.model.deployment import Deployment, NotYet, eventually
from tests.model.operations import LONG_WEIGHTS, operation
from tests.model.world import World


@operation(1, LONG_WEIGHTS)
def serve_dns(world: World) -> None:
    region = world.rng.choice(world.regions)
    if not dns_address(region.spec()):
        region.succeed("down")
        region.succeed("up", "--detach", "--dns", str(region.port))


def check_names(world: World) -> None:
    """Where a DNS server runs, the name of each cluster that is not paused leads to its writer."""
    for region in world.regions:
        for name, cluster in region.ledger.clusters.items():
            if dns_address(region.spec()) and not cluster.paused:
                eventually("a wrong DNS answer", partial(_check_name, region, name))


def _check_name(region: Deployment, cluster: str) -> None:
    status = region.json("status", "--cluster", cluster)
    writers = [it["sql_address"] for it in status["instances"] if it["id"] == status["writer"]]
    question = dns.message.make_query(f"cluster.{domain_of(cluster)}", "A")
    try:
        reply = dns.query.udp(question, "127.0.0.1", timeout=2, port=region.port)
    except dns.exception.Timeout as error:
        raise NotYet("no answer") from error
    found = [item.to_text() for each in reply.answer for item in each]
    if not found or found != [host_and_port(each)[0] for each in writers]:
        raise NotYet(f"{cluster} resolves to {found}, but its writer is at {writers}")
