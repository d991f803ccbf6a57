"""Generated PostgreSQL databases come out of `import` and `cut-over` as they were."""

import pytest

from tests.exact.postgres_import_seeds import import_seed
from tests.harness.shared_deployment import reset

pytestmark = pytest.mark.timeout(900)


@pytest.fixture(scope="module")
def cluster(shared_deployment):
    return reset(shared_deployment)


@pytest.mark.parametrize("seed", [0, pytest.param(2, marks=pytest.mark.long)], ids=["following", "once"])
def test_import(cluster, seed):
    import_seed(cluster, seed)
