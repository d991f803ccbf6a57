"""`python -m sixfold.local.compose_volumes DIR`: converts the stored data of 0.1.0's Compose layout.

That layout had a volume for each process. DIR has a copy of each under the process's name, and becomes the data
directory of a loopback deployment. Its first start records the new addresses (control_plane/bootstrap.py).
"""

import argparse
import asyncio
import sys
from dataclasses import replace
from pathlib import Path

from cluster.deployment_spec import DeploymentSpec
from cluster.errors import REPORTED_ERRORS, CommandFailed
from cluster.routing.endpoint import BUILT_IN_ENDPOINTS
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.state.state import State
from launcher.local_instances import next_instance
from runtime.data_directory import DataDirectory
from sixfold.local.layout import cluster_spec, next_storage
from volume.ids import MAIN_VOLUME


async def convert(folder: DataDirectory) -> list[str]:
    """Write cluster.json, and return the custom endpoints that are gone. After an interruption, call this again."""
    if folder.exists():
        raise CommandFailed(f"{folder.path} is already a data directory: start it with `sixfold up`")
    _check_copied(folder, "control", "metadata.db")
    metadata = Metadata(SqliteStore(folder.data_dir("control") / "metadata.db"))
    try:
        state = await metadata.state()
        if state.machines or state.shared.base_port:
            raise CommandFailed(f"{folder.path} has the metadata of another kind of deployment")
        for node in state.nodes:
            _check_copied(folder, node.id, "node")
        spec = _spec_of(state)
        # The endpoints and the certificates belong to the containers' addresses.
        await metadata.change(lambda it: replace(it, endpoints=(), pki=None))
    finally:
        await metadata.close()
    folder.make()
    folder.save(spec)
    return [f"{it.name} of {it.cluster}" for it in state.endpoints if it.name not in BUILT_IN_ENDPOINTS]


def _check_copied(folder: DataDirectory, process: str, file: str) -> None:
    if not (path := folder.data_dir(process) / file).exists():
        raise CommandFailed(f"{path} is missing: copy the volume of {process} to {path.parent}")


def _spec_of(state: State) -> DeploymentSpec:
    """Give each storage node and each instance of the metadata its addresses on loopback."""
    main = state.volume(MAIN_VOLUME)
    spec = cluster_spec(segment_size=main.segment_size, engine=main.engine)
    usual = {each.id: each for each in spec.of_role("storage")}
    for each in spec.instances:
        spec = spec.without(each.id)
    for node in state.nodes:
        process = usual.pop(node.id, None) or next_storage(spec, node.az)
        spec = spec.without(node.id).with_process(replace(process, id=node.id, az=node.az))
    for removed in usual:
        spec = spec.without(removed)
    for it in state.instances:
        spec = spec.with_process(next_instance(spec, it.az, it.tier, it.cluster, it.engine, id=it.id))
    return spec


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m sixfold.local.compose_volumes", description=__doc__)
    parser.add_argument("dir", type=Path, metavar="DIR")
    folder = DataDirectory(parser.parse_args().dir)
    try:
        gone = asyncio.run(convert(folder))
    except REPORTED_ERRORS as error:
        sys.exit(f"sixfold: {error}")
    print(f"Converted the volumes. Start the deployment with `sixfold up --dir {folder.path}`.")
    if gone:
        print(f"Then add these endpoints again with `sixfold endpoints add`: {', '.join(gone)}.")


if __name__ == "__main__":
    main()
