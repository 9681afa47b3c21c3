"""Shrinks the nodes' pages and steps, which the few items of a simulated run never fill."""

from random import Random

import pytest

ROWS, BYTES = (1, 2, 3), (1, 300)
CHOICES = {
    "replica.replica.PAGE_ITEMS_MAX": ROWS,
    "replica.replica.PAGE_BYTES_MAX": BYTES,
    "replica.range_reader.RANGE_ITEMS_MAX": ROWS,
    "replica.range_reader.ROWS_AT_ONCE": ROWS,
    "replica.change_reader.CHANGES_AT_ONCE": (4, 16),
    "coordination.reads.query.PAGE_BYTES_MAX": BYTES,
    "regions.shipper.BATCH_WRITES_MAX": ROWS,
    "repair.gc.dropped_tables.ROWS_AT_ONCE": ROWS,
    "repair.handoff.former_owner.PAGE_ROWS_MAX": ROWS,
    "repair.handoff.differences.KEYS_MAX": ROWS,
    "repair.handoff.former_owner.PAGE_BYTES_MAX": BYTES,
    "repair.handoff.hints.PAGE_ITEMS": ROWS,
    "repair.passes.puller.SLICE_ROWS": ROWS,
    "repair.passes.registers.SLICE_ROWS": ROWS,
    "kernel.pages.SLICE_ROWS": ROWS,
    "repair.passes.responder.PAGE_BYTES_MAX": BYTES,
    "repair.recovery.stale_records.ROWS_AT_ONCE": ROWS,
    "strong.gc.copies.ROWS_AT_ONCE": ROWS,
    "strong.gc.former_owner.ROWS_AT_ONCE": ROWS,
}
"""Constants of `dynamo`. None may be `Final`, because mypyc would inline it."""
SEEDS_SHARE, LIMITS_SHARE = 1 / 3, 0.6

TinyLimits = tuple[tuple[str, int], ...]


def draw_tiny_limits(seed: int) -> TinyLimits:
    """Each limit has its own random stream, so that adding one changes no other draw."""
    if Random(f"{seed} tiny limits").random() >= SEEDS_SHARE:
        return ()
    streams = [(name, Random(f"{seed} {name}")) for name in CHOICES]
    return tuple(
        (name, rng.choice(CHOICES[name])) for name, rng in streams if rng.random() < LIMITS_SHARE
    )


def apply_tiny_limits(patch: pytest.MonkeyPatch, limits: TinyLimits) -> None:
    """Raises AttributeError if a constant no longer exists."""
    for name, value in limits:
        patch.setattr(f"dynamo.{name}", value)
