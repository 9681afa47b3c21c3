"""The mutation type, and settings that help a scenario expose one."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, NamedTuple

from dynamo.testing.runner.scenario import DEFAULT, TABLES, TIMING, ScenarioConfig

SMALL = ScenarioConfig(nodes=3, spares=0, operations=600, gap_ms=5.0, tables=TABLES[:1])
READ_ONE = (replace(TABLES[0], r=1, w=3),)
"""With R = 1, no second replica hides a wrong response."""
SLOW_REPAIR = replace(TIMING, repair_delay_ms=200, exchange_interval_ms=3000)
FREQUENT_CHECKPOINTS = DEFAULT.options._replace(log_bytes_max=8 << 10)
"""Only checkpointed records can be corrupted."""

Patch = tuple[Any, str, Any]
"""(object, attribute name, replacement)"""


class Mutation(NamedTuple):
    """A deliberate bug and a run that detects it."""

    effect: str
    patches: tuple[Patch, ...]
    config: ScenarioConfig = DEFAULT
    seed: int = 0


@contextmanager
def apply_mutation(mutation: Mutation) -> Iterator[None]:
    """Apply the patches temporarily. Raises AttributeError if a patched name no longer exists."""
    originals = [(target, name, getattr(target, name)) for target, name, _ in mutation.patches]
    try:
        for target, name, replacement in mutation.patches:
            setattr(target, name, replacement)
        yield
    finally:
        for target, name, original in originals:
            setattr(target, name, original)
