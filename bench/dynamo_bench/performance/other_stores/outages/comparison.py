"""Loads a store, kills some of its five hosts, and then reads, updates and puts every item.

Each store and outage gets new servers on the loopback interface. The shares do not depend on the
machine's speed: the count begins once the store takes writes again, and failed calls are retried.
"""

import asyncio
import os
import signal
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from dynamo_bench.harness.cluster import CannotMeasure, free_base_port
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.names import node_names
from dynamo_bench.harness.network.addresses import assign_addresses
from dynamo_bench.performance.other_stores.adapter import TIMEOUT_S, StoreUnavailable, wait_ready
from dynamo_bench.performance.other_stores.outages.stores import (
    STORES,
    OpenStore,
    OutageStore,
    Variant,
)
from dynamo_bench.performance.other_stores.servers.tuned import PORT_GROUPS

HOSTS = node_names(5)
OUTAGES = (1, 2, 3)
"""The numbers of hosts that go down."""
SETTLE_S = 2.0
"""The least time from the kill to the count."""
FAILOVER_S_MAX = 20.0
"""The further wait for a store that takes no writes. Sentinels repeat a split vote after 4 s."""
ATTEMPTS = 3
RETRY_PAUSE_S = 0.5
IN_FLIGHT = 64


class Counts(NamedTuple):
    """Numbers of items."""

    items: int
    reads: int
    """Read with the value from before the outage."""
    wrong_reads: int
    """Read without an error, but as missing or with another value."""
    updates: int
    puts: int


class OutageResult(NamedTuple):
    down: int
    variant: Variant
    counts: Counts


async def compare_outages(
    names: Sequence[str], keys: int, directory: Path | None, log: Callable[[str], None]
) -> tuple[list[OutageResult], dict[str, str]]:
    """Return the results, and what was not measured with the reason."""
    results: list[OutageResult] = []
    absent: dict[str, str] = {}

    async def measure(open_store: OpenStore, down: int) -> list[OutageResult]:
        port = free_base_port(PORT_GROUPS, len(HOSTS))
        hosts = assign_addresses(HOSTS, port, port)
        async with AsyncExitStack() as stack:
            scratch = stack.enter_context(TemporaryDirectory(prefix="dynamo-bench-", dir=directory))
            store = await open_store(stack, Path(scratch), hosts, down)
            counts = await count_successes(store, keys, partial(_kill, store.victims))
        return [OutageResult(down, *each) for each in zip(store.variants, counts, strict=True)]

    for name in names:
        try:
            for open_store in STORES[name]:
                for down in OUTAGES:
                    log(f"{name}: {down} of {len(HOSTS)} down")
                    results += await measure(open_store, down)
        except (StoreUnavailable, CannotMeasure) as error:
            absent[name] = str(error)
    return results, absent


async def count_successes(
    store: OutageStore, keys: int, begin_outage: Callable[[], None]
) -> list[Counts]:
    """Return each variant's counts. Raises CannotMeasure if the store fails before the outage."""
    loaded = [await _load(variant, keys) for variant in store.variants]
    first = store.variants[0]
    await wait_ready(store.prepare, first.name)
    begin_outage()
    await asyncio.sleep(SETTLE_S)
    with suppress(CannotMeasure):
        await wait_ready(lambda: first.put(b"probe", b""), first.name, FAILOVER_S_MAX)
    return [await _count(*each) for each in zip(store.variants, loaded, strict=True)]


async def _load(variant: Variant, count: int) -> list[bytes]:
    """Return the keys, which include the variant's name because variants may share a key space."""
    keys = [f"{variant.name} {number}".encode() for number in range(count)]
    loaded = await _call_all(variant, lambda key: variant.load(key, _build_value(key)), keys)
    if len(loaded) < count:
        raise CannotMeasure(f"{variant.name} stored {len(loaded)} of {count} items while healthy")
    return keys


async def _count(variant: Variant, keys: Sequence[bytes]) -> Counts:
    """The puts come last, because they would leave a value for the other calls to read."""
    values = await _call_all(variant, variant.get, keys)
    right = sum(value == _build_value(key) for key, value in values.items())
    updated = await _call_all(variant, lambda key: variant.update(key, b"updated"), keys)
    written = await _call_all(variant, lambda key: variant.put(key, b"put"), keys)
    return Counts(len(keys), right, len(values) - right, len(updated), len(written))


async def _call_all[T](
    variant: Variant, call: Callable[[bytes], Awaitable[T]], keys: Sequence[bytes]
) -> dict[bytes, T]:
    """Return the results of the calls that succeed within ATTEMPTS."""
    results: dict[bytes, T] = {}

    async def attempt(key: bytes) -> None:
        with suppress(TimeoutError, *variant.errors):
            results[key] = await asyncio.wait_for(call(key), TIMEOUT_S)

    await for_each(keys, attempt, in_flight=IN_FLIGHT)
    for _ in range(ATTEMPTS - 1):
        failed = [key for key in keys if key not in results]
        if failed:
            await asyncio.sleep(RETRY_PAUSE_S)
            await for_each(failed, attempt, in_flight=IN_FLIGHT)
    return results


def _build_value(key: bytes) -> bytes:
    return b"value of " + key


def _kill(pids: Sequence[int]) -> None:
    for pid in pids:
        os.kill(pid, signal.SIGKILL)
