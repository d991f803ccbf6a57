"""AWS's published examples, to the cent, and files of prices."""

from decimal import Decimal

import pytest

from cluster.usage import SCALED
from control_plane.state.models.usage import VolumeDay, backup_bytes
from proto.meter_pb2 import InstanceTime, Usage
from sixfold.commands.clusters.billing.charges import Quantities, charges, quantities, totals
from sixfold.commands.clusters.billing.prices import OWN_PRICES, BadPrices, read_prices
from volume.limits import GIB

PRICES = read_prices()
MONTH_S = 730 * 3600


def costs(usage, acus="0", ahead_s=0):
    used = quantities(usage, PRICES, lambda size: size, Decimal(acus), ahead_s)
    return [str(each) for each in totals(charges(used, PRICES))]


def month(size, gib, instances=1, **more):
    times = [InstanceTime(size=size, seconds=MONTH_S)] * instances
    return Usage(instances=times, used_byte_s=gib * GIB * MONTH_S, **more)


def test_standard_beside_io_optimized():
    assert costs(month("db.r6g.2xlarge", 800, 2, reads=900e6, writes=300e6)) == ["1835.48", "2150.12"]


@pytest.mark.parametrize(
    ("size", "acus", "gib", "standard"),
    [
        ("db.r6g.xlarge", "0", 500, "428.87"),
        ("db.serverless", "6", 500, "575.60"),
        ("db.serverless", "3.5", 500, "356.60"),
        ("db.serverless", "16", 500, "1451.60"),
        ("db.r7g.2xlarge", "0", 1000, "907.38"),
        ("db.serverless", "13.5", 1000, "1282.60"),
    ],
)
def test_provisioned_against_serverless(size, acus, gib, standard):
    assert costs(month(size, gib), acus)[0] == standard


def test_counted_acus_cost_and_their_mean_is_projected():
    usage = Usage(
        instances=[InstanceTime(size=SCALED, seconds=MONTH_S / 2, acu_s=6 * MONTH_S / 2, runs=True)]
    )
    assert (costs(usage, acus="99")[0], costs(usage, ahead_s=MONTH_S / 2)[0]) == ("262.80", "525.60")


@pytest.mark.parametrize("sizes", [(100, 100), (100, 150)])
def test_backup(sizes):
    billed = backup_bytes([VolumeDay(0, each * GIB, each * GIB) for each in sizes], 100 * GIB)
    assert billed == 214_748_364_800
    assert costs(Usage(backup_byte_s=billed * MONTH_S)) == ["4.20", "4.20"]


@pytest.mark.parametrize(("seconds", "standard"), [(600, "0.04"), (1530, "0.11")])
def test_instances_cost_by_the_second(seconds, standard):
    assert costs(Usage(instances=[InstanceTime(size="db.r6g.large", seconds=seconds)]))[0] == standard


def test_transfer_costs_and_the_high_water_mark_does_not():
    used = Quantities(transfer_gib=Decimal("100.25"), high_water_gib_months=Decimal(9))
    assert totals(charges(used, PRICES)) == (Decimal("2.01"), Decimal("2.01"))


def test_half_a_month_projects_to_the_whole_one():
    half_s = MONTH_S / 2
    time = InstanceTime(size="db.r6g.2xlarge", seconds=half_s, runs=True)
    usage = Usage(
        seconds=half_s,
        instances=[time] * 2,
        used_byte_s=800 * GIB * half_s,
        used_bytes=800 * GIB,
        reads=600e6,
    )
    assert costs(usage, ahead_s=half_s) == ["1835.48", "2150.12"]
    for each in usage.instances:
        each.runs = False
    assert costs(usage, ahead_s=half_s)[0] == "957.74"  # only the storage cost continues


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ("acu_hour = 0.12", "acu_hour = 0,12", "not TOML.*line 12"),
        ("acu_hour = 0.12", 'acu_hour = "$0.12"', "standard.acu_hour must be a number"),
        ("acu_hour = 0.12", "acu_hour = -1", "must be a number"),
        ("acu_hour = 0.12", "acu_hour = nan", "must be a number"),
        ("acu_hour = 0.12", "acu_hour = true", "must be a number"),
        ("acu_hour = 0.12", "", "standard.acu_hour is missing"),
        ("acu_hour = 0.12", "acu_hours = 1", "acu_hours is unknown; there are"),
        ("= 730", "= 0", "at least 1"),
        ('"db.r6g.large"', "db.r6g.large", "in quotes"),
    ],
)
def test_bad_prices_are_refused(tmp_path, old, new, words):
    (file := tmp_path / "prices.toml").write_text(OWN_PRICES.read_text().replace(old, new))
    with pytest.raises(BadPrices, match=words):
        read_prices(file)
