"""Replaces the loopback hosts in a response with the ones that other containers reach (runtime/network/endpoint_network.py)."""

from typing import Any, Final

from cluster.engine import EngineName
from runtime.network.endpoint_network import endpoint_network, published

_HOST_FIELDS: Final = ("Address", "CustomEndpoints", "Endpoint", "ReaderEndpoint")
_AURORA_PORTS: Final = {EngineName.POSTGRES: 5432, EngineName.MYSQL: 3306}


def with_published_hosts(value: Any, field: str = "") -> Any:
    match value:
        case dict():
            return {name: with_published_hosts(each, name) for name, each in value.items()}
        case list():
            return [with_published_hosts(each, field) for each in value]
        case str() if field in _HOST_FIELDS:
            return published(value)
    return value


def default_port(engine: EngineName) -> int:
    """Return the port of a new cluster; 0 for that of `main`. In a container, no other server has Aurora's port."""
    return _AURORA_PORTS[engine] if endpoint_network() else 0
