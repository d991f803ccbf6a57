"""Which binaries a volume needs, and which version the API reports."""

import pytest

from cluster.engine import EngineName
from cluster.engines.aurora_versions import RUNS_AS, reported_version
from cluster.engines.software import DEFAULT_SERIES, Software, check_software, needed_by, parse_version
from runtime.programs import PACKAGES
from volume.errors import InvalidRequest

POSTGRES, MYSQL = EngineName
GIS = ("postgis",)


@pytest.mark.parametrize(
    ("engine", "data", "recorded", "requested", "expected"),
    [
        (POSTGRES, None, Software(), Software("16"), Software("16")),
        (POSTGRES, "17", Software(), Software(), Software()),
        (POSTGRES, "17", Software(), Software("18"), Software()),  # after a backtrack across an upgrade
        (POSTGRES, "18", Software("16.4", GIS), Software("16"), Software("18", GIS)),  # after an upgrade
        (POSTGRES, "16", Software("16", GIS), Software(), Software("16", GIS)),  # a copy
        (POSTGRES, "17", Software(), Software("", GIS), Software("17", GIS)),
        (POSTGRES, "17", Software("17.9"), Software("17.10"), Software("17.10")),
        (POSTGRES, "17", Software("17.10"), Software("17.9"), Software("17.10")),
        (MYSQL, "8.4.2", Software(), Software("9.6"), Software()),
        (MYSQL, "8.4.2", Software("9.6"), Software(), Software("9.6")),  # an unfinished upgrade
        (MYSQL, "9.6.0", Software("8.4"), Software(), Software("9.6")),
        (MYSQL, "", Software("8.0"), Software(), Software("8.0")),
    ],
)
def test_the_volume_decides(engine, data, recorded, requested, expected):
    assert needed_by(engine, data, recorded, requested) == expected


@pytest.mark.parametrize(
    ("engine", "text", "expected"),
    [
        (POSTGRES, "15", "15"),
        (POSTGRES, "18.4", "18.4"),
        (MYSQL, "9", "9.6"),
        (MYSQL, "8", "8.4"),
        (MYSQL, "8.0", "8.0"),
    ],
)
def test_versions_as_users_write_them(engine, text, expected):
    assert parse_version(engine, text) == expected


@pytest.mark.parametrize("text", ["14", "8.4", "", "16.", "16.1.2", "../16", "16\n"])
def test_other_versions_are_refused_with_the_choices(text):
    with pytest.raises(InvalidRequest, match="15, 16, 17, 18"):
        parse_version(POSTGRES, text)


@pytest.mark.parametrize("software", [Software("../../bin"), Software("17", ("curl",))])
def test_a_volume_cannot_name_a_path_or_an_arbitrary_package(software):
    with pytest.raises(InvalidRequest):
        check_software(POSTGRES, software)


def test_the_default_packages_are_of_the_default_series():
    assert {engine: each.version for engine, each in PACKAGES.items()} == DEFAULT_SERIES


@pytest.mark.parametrize(
    ("record", "runs", "expected"),
    [
        ({}, "", "17"),
        ({}, "16.14", "16"),
        ({"EngineVersion": "16.4", RUNS_AS: "16"}, "16.14", "16.4"),
        ({"EngineVersion": "16.4", RUNS_AS: "16"}, "17.10", "17"),  # upgraded on the command line
        ({"EngineVersion": "18.1", RUNS_AS: "18"}, "17.10", "17"),  # backtracked
        ({"EngineVersion": "16.4", RUNS_AS: "18"}, "18.6", "16.4"),  # only the label was changed
        ({"EngineVersion": "13.9"}, "17.10", "13.9"),
        ({"EngineVersion": "13.9"}, "18.6", "18"),
    ],
)
def test_the_api_repeats_a_label_until_the_series_changes(record, runs, expected):
    assert reported_version(POSTGRES, record, runs) == expected
