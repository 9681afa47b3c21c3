"""Checkpoints pause for clients, but never for so long that writes are delayed."""

import pytest

from dynamo.storage.port import EngineFigures
from dynamo_node.runtime.checkpoint_pace import (
    FULL_SPEED_FILL,
    FULL_SPEED_LOG_BYTES,
    choose_pause_share,
)
from dynamo_node.runtime.storage_driver import THROTTLE_FILL

MEMORY_BYTES = 128 << 20
FIRST = EngineFigures(MEMORY_BYTES // 2, MEMORY_BYTES)
SLICE_S = 0.01


def run_checkpoint(work_s: float, bytes_per_s: int, share: float | None) -> tuple[float, float]:
    """Return how long the checkpoint takes beside these writes, and the fill at its end."""
    elapsed_s, now = 0.0, FIRST
    for _ in range(round(work_s / SLICE_S)):
        elapsed_s += SLICE_S * (1 + choose_pause_share(FIRST, now, elapsed_s, share))
        written = int(elapsed_s * bytes_per_s)
        now = FIRST._replace(memory_bytes=FIRST.memory_bytes + written, log_bytes=written)
    return elapsed_s, now.memory_bytes / MEMORY_BYTES


def test_clients_and_their_latency_lengthen_a_checkpoint() -> None:
    times_s = [run_checkpoint(1.0, 100_000, share)[0] for share in (None, 1.0, 1 / 32)]
    assert times_s == pytest.approx([2, 8, 16])


@pytest.mark.parametrize("bytes_per_s", [1 << 20, 4 << 20, 16 << 20])
def test_pauses_end_before_writes_are_delayed(bytes_per_s: int) -> None:
    assert run_checkpoint(1.0, bytes_per_s, 1 / 32)[1] < THROTTLE_FILL


def test_overwrites_of_few_keys_end_the_pauses_too() -> None:
    assert choose_pause_share(FIRST, FIRST._replace(log_bytes=FULL_SPEED_LOG_BYTES), 5, 1.0) == 0


def test_a_flush_that_cannot_pause_in_full_keeps_an_even_pace() -> None:
    slices, elapsed_s, now, shares = 400, 0.0, FIRST, []
    for done in range(1, slices):
        now = now._replace(flushed_share=done / slices)
        shares.append(choose_pause_share(FIRST, now, elapsed_s, 1.0, done * SLICE_S))
        elapsed_s += SLICE_S * (1 + shares[-1])
        now = now._replace(memory_bytes=FIRST.memory_bytes + int(elapsed_s * (1 << 20)))
    assert min(shares) > 3
    assert now.memory_bytes / MEMORY_BYTES < FULL_SPEED_FILL
