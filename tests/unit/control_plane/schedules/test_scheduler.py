"""Scheduled snapshots and password rotation, with the real control plane in virtual time."""

import asyncio
import json

from cluster.scheduling.schedules import Job, Schedule, schedule_key
from cluster.security.secret_versions import versions_of, with_password
from proto import clusters_pb2 as pb
from tests.simulation.sim_clock import SimClock
from tests.unit.control_plane.simulated_deployment import eventually, simulated


async def put(deployment, key, text, cluster="main"):
    version = max((each.version for each in await records(deployment, key)), default=0)
    await deployment.ask(
        pb.PutRecordsRequest(record=[pb.Record(key=key, json=text, cluster=cluster, version=version)])
    )


async def records(deployment, prefix):
    return (await deployment.ask(pb.GetRecordsRequest(prefix=prefix))).record


async def snapshots(deployment):
    return [each for each in (await deployment.clusters()).values() if each.is_snapshot]


@simulated
async def test_missed_runs_yield_one_snapshot_that_follows_its_retention_period(world):
    deployment = await world.deploy()
    await deployment.insert("kept")
    key, now_s = schedule_key("main", "daily"), SimClock().now()
    await put(deployment, schedule_key("main", "corrupt"), '{"name": 1}')
    await put(
        deployment, key, Schedule("daily", Job.SNAPSHOT, "rate(1 hour)", max(0, now_s - 9000), 600).to_json()
    )
    await eventually(lambda: snapshots(deployment))
    await deployment.restart_control_plane()
    await asyncio.sleep(5)
    (snapshot,) = await snapshots(deployment)
    assert snapshot.name.startswith("daily.main-") and snapshot.expires_s == snapshot.created_s + 600
    await deployment.clone("restored", snapshot.name)
    assert deployment.rows("restored") == ["kept"]

    (stored,) = await records(deployment, key)
    await put(deployment, key, json.dumps(json.loads(stored.json) | {"keep_s": 1}))

    async def has_expired():
        return not await snapshots(deployment)

    await eventually(has_expired)


@simulated
async def test_a_rotation_changes_the_password_with_its_secret_and_ends_without_it(world):
    deployment = await world.deploy()
    await deployment.ask(pb.ChangeClusterRequest(name="main", user="keeper", password="the first"))
    await put(
        deployment, "secret", json.dumps(with_password({"CreatedDate": 0}, "one", "keeper", "the first", 0))
    )
    key = schedule_key("main", "rotation")
    due = Schedule("rotation", Job.ROTATE_PASSWORD, "rate(7 days)", 0, secret="secret").to_json()
    await put(deployment, key, due)

    async def versions():
        return versions_of(json.loads((await records(deployment, "secret"))[0].json))

    async def has_rotated():
        return len(await versions()) == 2

    await eventually(has_rotated)
    midnight_s = (SimClock().now() // 86_400 + 7) * 86_400
    assert json.loads((await records(deployment, key))[0].json)["next_s"] == midnight_s
    assert json.loads((await records(deployment, "secret"))[0].json)["NextRotationDate"] == midnight_s
    previous, current = await versions()
    assert previous["VersionStages"] == ["AWSPREVIOUS"] and "the first" not in current["SecretString"]
    events = [each.message for each in (await deployment.ask(pb.GetEventsRequest())).event]
    assert events.count("The admin's password was changed") == 2

    await put(deployment, "secret", "")
    await put(deployment, key, due)

    async def has_ended():
        return not await records(deployment, key)

    await eventually(has_ended)
