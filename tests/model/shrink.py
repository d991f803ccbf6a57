"""Shortens a failing plan, by running parts of it again."""

from collections.abc import Callable, Iterator
from dataclasses import replace

from tests.model.plan import Configuration, Plan


def shrink(plan: Plan, fails: Callable[[Plan], bool]) -> Iterator[Plan]:
    """Yield ever simpler plans that still fail. A run is slow, so large cuts come first."""
    size = max(len(plan.steps) // 2, 1)
    while size:
        start = 0
        while start < len(plan.steps):
            shorter = replace(plan, steps=plan.steps[:start] + plan.steps[start + size :])
            if fails(shorter):
                yield (plan := shorter)
            else:
                start += size
        size //= 2
    for index, step in enumerate(plan.steps):
        steps = (
            *plan.steps[:index],
            replace(step, interrupt=None, after_s=0.0, at=""),
            *plan.steps[index + 1 :],
        )
        if step.interrupt and fails(simpler := replace(plan, steps=steps)):
            yield (plan := simpler)
    chosen = plan.configuration
    plain = replace(plan, configuration=Configuration(chosen.engine, history=chosen.history))
    if plain != plan and fails(plain):
        yield plain
