import pytest

from storage_node.compaction import policy


@pytest.fixture
def slow_openings(monkeypatch):
    """After `Compactor.on_opening`, compaction does nothing for some seconds, whatever its backlog."""
    usual = policy.sleep_after

    def sleep_after(*given, is_opening, **named):
        return 10.0 if is_opening else usual(*given, **named)

    monkeypatch.setattr(policy, "sleep_after", sleep_after)
