"""Which version the control plane reports for a cluster that may have no running instance."""

from dataclasses import replace

from cluster.engines.software import Software
from control_plane.state import rules
from control_plane.state.clusters.software import (
    known_version,
    misleading_label,
    record_release,
    request_software,
)
from control_plane.state.models.core import ApiRecord
from control_plane.state.state import State
from volume.ids import VolumeId


def _main() -> State:
    return request_software(rules.create_volume(State(), "main", 1 << 20), "main", Software("16"))


def test_the_release_that_ran_replaces_the_request() -> None:
    state = _main()
    assert known_version(state, "main") == "16"
    state = record_release(record_release(state, VolumeId(99), "15.1"), state.volume("main").id, "18.6")
    assert known_version(state, "main") == "18.6"


def test_only_a_label_of_another_series_is_misleading() -> None:
    for label, expected in (("16.4", ""), ("13.9", "13.9")):
        record = ApiRecord("arn:aws:rds:us-west-2:1:cluster:main", f'{{"EngineVersion": "{label}"}}', 1)
        state = replace(_main(), api_records={**_main().api_records, record.key: record})
        assert misleading_label(state, "main") == expected
