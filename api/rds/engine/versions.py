"""The parameter `EngineVersion`: validates it, and lists the versions of the catalog."""

from typing import Final

from api.errors import invalid_combination
from api.rds.engine.engines import ENGINES
from api.records import Fields
from cluster.engine import EngineName
from cluster.engines.aurora_versions import RUNS_AS, reported_version, series_in
from cluster.engines.software import DEFAULT_SERIES, OFFERED, series_of
from proto import clusters_pb2 as pb

_POSTGRES_MINORS: Final = {"15": range(2, 19), "16": range(1, 15), "17": range(4, 11), "18": range(1, 7)}
_AURORA_MYSQL_3: Final = ("04.0", "05.2", "06.0", "07.1", "08.0", "08.2", "09.0", "10.0")

LISTED: Final = {
    EngineName.POSTGRES: (
        *OFFERED[EngineName.POSTGRES],
        *(f"{series}.{minor}" for series, minors in _POSTGRES_MINORS.items() for minor in minors),
    ),
    EngineName.MYSQL: (*OFFERED[EngineName.MYSQL], *(f"8.0.mysql_aurora.3.{it}" for it in _AURORA_MYSQL_3)),
}
"""What the catalog lists without a filter. It also answers for any other real version."""


def checked_series(engine: EngineName, label: str) -> str:
    """Return the series of an `EngineVersion`. Raises ApiError unless that can be a real version."""
    if not (series := series_in(engine, label)):
        raise invalid_combination(
            f"Cannot find version {label[:80]} for {ENGINES[engine]}: choose {', '.join(OFFERED[engine])},"
            " or a release of one of them"
        )
    return series


def running_series(cluster: pb.Cluster) -> str:
    engine = EngineName(cluster.engine)
    return series_of(engine, cluster.engine_version) or DEFAULT_SERIES[engine]


def version_of(cluster: pb.Cluster, record: Fields) -> str:
    """Return the `EngineVersion` of a cluster or snapshot with this API record."""
    return reported_version(EngineName(cluster.engine), record, cluster.engine_version)


def label_fields(cluster: pb.Cluster, given: Fields) -> Fields:
    """Return the fields with which a request changes the label of a cluster or of its copy. Raises ApiError."""
    if not (label := given.get("EngineVersion")):
        return {}
    checked_series(EngineName(cluster.engine), label)
    return {"EngineVersion": label, RUNS_AS: running_series(cluster)}
