"""What a planted bug is, and how it is put into the code for a while."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from dynamo.testing.runner.scenario import DEFAULT, ScenarioConfig

Patch = tuple[Any, str, Any]
"""Where, which attribute, and what stands there instead."""


class Mutation(NamedTuple):
    """One mistake, and what it would do to a user."""

    story: str
    patches: tuple[Patch, ...]
    shape: ScenarioConfig = DEFAULT
    """The runs that show it soonest."""
    seed: int = 0
    """Where it was found last, so that the search may begin there."""


@contextmanager
def planted(bug: Mutation) -> Iterator[None]:
    """The mistake is in the code inside the context."""
    right = [(place, name, getattr(place, name)) for place, name, _ in bug.patches]
    try:
        for place, name, wrong in bug.patches:
            setattr(place, name, wrong)
        yield
    finally:
        for place, name, function in right:
            setattr(place, name, function)
