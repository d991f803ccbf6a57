"""Aurora's version strings, and how a cluster's `EngineVersion` relates to the binaries that run. Pure.

`EngineVersion` is a label in the cluster's API record. It chooses the series of a new database. Afterwards the
binaries follow the volume, and the API repeats the label, because Terraform would otherwise find a difference on
every run.
"""

import re
from collections.abc import Mapping
from typing import Any, Final

from cluster.engine import EngineName
from cluster.engines.software import DEFAULT_SERIES, series_of, version_key

RUNS_AS: Final = "RunsAs"
"""The field of the API record with the series that the cluster had when it got its label."""

_REAL: Final = {
    EngineName.POSTGRES: re.compile(r"(9\.6|1[0-9])(\.[12]?[0-9])?(-limitless)?"),
    EngineName.MYSQL: re.compile(
        r"(5\.[67]|8\.[0-4]|9\.[0-7])(\.[0-9]{1,2}a?|\.mysql_aurora(\.[0-9]{1,2}){3,4})?"
    ),
}
_MYSQL_MAJORS: Final = {"8": "8.4", "9": "9.6"}


def series_in(engine: EngineName, label: str) -> str:
    """Return the series of a version string of Aurora or of the engine; empty if it cannot be a real one."""
    if engine is EngineName.MYSQL and label in _MYSQL_MAJORS:
        return _MYSQL_MAJORS[label]
    found = _REAL[engine].fullmatch(label)
    return found[1] if found else ""


def reported_version(engine: EngineName, record: Mapping[str, Any], version: str) -> str:
    """Return the `EngineVersion` of a cluster that runs `version`, which is empty for the default.

    An upgrade, or a backtrack across one, voids the label. Earlier releases have stored labels without RUNS_AS.
    """
    series, label = series_of(engine, version) or DEFAULT_SERIES[engine], str(record.get("EngineVersion", ""))
    if RUNS_AS in record:
        is_valid = record[RUNS_AS] == series
    else:
        is_valid = version_key(series) <= version_key(DEFAULT_SERIES[engine])
    return label if label and (is_valid or series_in(engine, label) == series) else series
