"""Read transactions, which write nothing unless the items keep changing.

Invariant: if two passes find the same versions and values, every item had its value throughout the
time between the passes. Versions count deletions too, so a missing item was missing throughout.
"""

from collections.abc import Sequence
from contextlib import suppress

from dynamo.errors import AccessDenied, OutcomeUnknown, UnknownTable
from dynamo.toolkit.process import offload
from dynamo.transactions.engine.background import run_all
from dynamo.transactions.engine.catalog import ItemLocation
from dynamo.transactions.engine.commit import (
    CommitRequest,
    Target,
    locate_all,
    run_transaction,
)
from dynamo.transactions.engine.items import as_not_applied, is_hidden
from dynamo.transactions.engine.registers import ItemBackoff
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.errors import TransactionCancelled, TransactionConflict
from dynamo.transactions.storage.envelope import decode_envelope, decode_together
from dynamo.transactions.values import KEEP

PASSES_BEFORE_CLAIMING = 4
"""After these, a client that may write claims the items as a write transaction does."""


async def read_together(
    engine: Engine, targets: Sequence[Target], deadline_ms: float
) -> list[object]:
    """Return the values that the items had at one moment."""
    try:
        return await _read_until_stable(engine, targets, deadline_ms)
    except UnknownTable:
        for target in targets:
            engine.catalog.forget(target.table.name)
    return await _read_until_stable(engine, targets, deadline_ms)


async def _read_until_stable(
    engine: Engine, targets: Sequence[Target], deadline_ms: float
) -> list[object]:
    items, store = await locate_all(engine, targets, deadline_ms), engine.store
    backoff, passes = ItemBackoff(store, deadline_ms), 1

    async def observe(item: ItemLocation) -> tuple[object, bytes | None]:
        payload, version = await store.read(item.slot, deadline_ms, count_deletes=True)
        envelope = None if payload is None else decode_envelope(payload)
        image, is_own = await engine.items.trace_image(item, envelope, deadline_ms)
        return version if is_own else object(), image  # a later image has no known version

    started_ms, earlier = store.now_ms(), await run_all(map(observe, items))
    while len(items) > 1:
        previous_ms, started_ms = started_ms, store.now_ms()
        later, passes = await run_all(map(observe, items)), passes + 1
        # The store forgets a deletion only after a longer time than this.
        if later == earlier and store.now_ms() - previous_ms < store.deletions_kept_ms:
            break
        if passes == PASSES_BEFORE_CLAIMING:
            with suppress(AccessDenied):
                return await _claim(engine, targets, deadline_ms)
        if passes >= PASSES_BEFORE_CLAIMING and not await backoff.wait():
            pairs = zip(earlier, later, strict=True)
            raise TransactionCancelled(
                [None if a == b else TransactionConflict() for a, b in pairs]
            )
        earlier = later
    for item, (_, image) in zip(items, earlier, strict=True):
        if image is None:
            item.table.check_missing(item.key, item.slot.sort_key)
    values = await offload.compute(decode_together, [image for _, image in earlier])
    now_ms = store.wall_ms()
    return [
        None if is_hidden(target.table, item.table, value, now_ms) else value
        for target, item, value in zip(targets, items, values, strict=True)
    ]


async def _claim(engine: Engine, targets: Sequence[Target], deadline_ms: float) -> list[object]:
    request = CommitRequest(targets, [lambda _: KEEP] * len(targets))
    try:
        results = await run_transaction(engine, request, deadline_ms)
    except OutcomeUnknown as error:
        raise as_not_applied(error) from None
    return await offload.compute(lambda: [written.old for written in results or ()])
