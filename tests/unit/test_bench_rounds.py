import pytest

from bench.rounds import spread, verdict


@pytest.mark.parametrize(
    ("ratios", "expected"),
    [([1.5, 1.7], "met"), ([1.4, 1.9, 2.0], "unclear"), ([2.0], "unclear"), ([1.2, 1.49], "missed")],
)
def test_a_goal_counts_only_if_the_whole_range_clears_it(ratios, expected):
    assert verdict(ratios, 1.5) == f"1.5 {expected}"


def test_a_figure_shows_its_range():
    assert spread([1.0, 3.0, 1.25]) == "1.25 (1.00 to 3.00)"
    assert spread([1200.0], digits=0) == "1,200"
