"""Endpoints that users add."""

from pathlib import Path

import pytest

from cluster.errors import CommandFailed
from cluster.routing.endpoint import Endpoint
from cluster.routing.ports import CUSTOM_PORTS
from runtime.data_directory import DataDirectory
from sixfold.commands.endpoints import verbs as endpoints
from sixfold.local.layout import HOST, cluster_spec
from sixfold.options import Deployment
from tests.unit.sixfold.fake_control import FakeControl


def test_a_known_endpoint_can_be_changed_when_no_address_is_free(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    folder, control = DataDirectory(tmp_path), FakeControl()
    folder.save(cluster_spec(60_000))
    monkeypatch.setattr("clients.deployment.access.ControlClient", control)
    control.known_endpoints = [
        Endpoint(f"e{offset}", f"{HOST}:{60_000 + offset}") for offset in CUSTOM_PORTS
    ] + [Endpoint("reader", f"{HOST}:60001")]
    with pytest.raises(CommandFailed, match="at most 8 custom"):
        endpoints.add(Deployment(folder.path), "new", only=["db1"])
    endpoints.add(Deployment(folder.path), "e2", only=["db1"])
    (request,) = control.told
    assert (request.endpoint.name, request.endpoint.address) == ("e2", f"{HOST}:60002")
    assert request.endpoint.only == ["db1"]
