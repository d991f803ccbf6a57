"""An undo of a generated database equals a server without the mistake, although clients write meanwhile."""

import os

import pytest

from tests.exact import undo_seeds

pytestmark = [pytest.mark.long, pytest.mark.timeout(400)]

SEEDS = (0, 1, 3)
_ACCEPTED = (0, 1)
"""The other seeds may be refused, depending on what their clients have written."""


@pytest.fixture(scope="module", params=["postgres", "mysql"])
def subject(request):
    with getattr(undo_seeds, request.param)() as opened:
        yield opened


def test_undo_while_clients_write(subject, history_seed: int, monkeypatch) -> None:
    """With `--seeds 100 -rx`, the expected failures are the refusals."""
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)  # PyMySQL would parse it for each connection
    refusal = undo_seeds.check_seed(subject, history_seed)
    if refusal and history_seed not in _ACCEPTED:
        pytest.xfail(refusal)
    assert not refusal
