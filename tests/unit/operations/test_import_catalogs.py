"""The inventory of an import knows every catalog of every PostgreSQL version that can be its source."""

import re

import pytest

from cluster.engine import EngineName
from cluster.engines.software import OFFERED
from operations.postgres.imports.catalogs import CLASSIFIED
from runtime.programs import POSTGRES
from tests.harness.postgres_sources import SOURCE_VERSIONS, binaries

_OTHERS = sorted({*SOURCE_VERSIONS, *OFFERED[EngineName.POSTGRES]} - {POSTGRES.version})


@pytest.mark.parametrize(
    "version", [POSTGRES.version, *(pytest.param(it, marks=pytest.mark.nightly) for it in _OTHERS)]
)
def test_every_catalog_is_classified(version):
    (script,) = (binaries(version).parent / "share").glob(
        "**/postgres.bki"
    )  # initdb creates the catalogs from it
    catalogs = set(re.findall(r"^create (\w+)", script.read_text(), re.M))
    assert "pg_class" in catalogs and catalogs - CLASSIFIED == set()
