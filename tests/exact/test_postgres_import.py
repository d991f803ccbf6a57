"""Generated PostgreSQL databases come out of `import` and `cut-over` as they were."""

import pytest

from tests.exact.postgres_import_seeds import import_seed
from tests.exact.postgres_scenarios import deployment

pytestmark = pytest.mark.timeout(900)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with deployment(tmp_path_factory.mktemp("exact")) as running:
        yield running


@pytest.mark.parametrize("seed", [0, *(pytest.param(each, marks=pytest.mark.long) for each in range(1, 9))])
def test_import(cluster, seed):
    import_seed(cluster, seed)
