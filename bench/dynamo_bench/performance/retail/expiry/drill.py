"""Replays invoices as expiring carts and sessions on three nodes, and reverts a disk half way.

Most visits expire within seconds. The others last for a day, because a short TTL would hide both a
lost item and a revived one. Some of those are deleted after the image, and the rest at the end.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from itertools import batched
from pathlib import Path
from typing import NoReturn

from dynamo_bench.chaos.lifecycle.events.revert import QUICK_GC
from dynamo_bench.chaos.lifecycle.stores import StoreChecker
from dynamo_bench.chaos.lifecycle.waiting import Violation, eventually, find_unsettled
from dynamo_bench.chaos.runner import Runner
from dynamo_bench.harness.cluster import NODES, CannotMeasure, free_base_port
from dynamo_bench.harness.concurrency import for_each, run_both
from dynamo_bench.harness.logs import Log, add_timestamps
from dynamo_bench.harness.names import node_names
from dynamo_bench.harness.network.addresses import assign_addresses
from dynamo_bench.harness.nodes import NodeGroup
from dynamo_bench.harness.retail.dataset import Invoice
from dynamo_bench.harness.security import client_environment
from dynamo_bench.harness.stores import map_table_ids
from dynamo_bench.performance.retail.expiry.visits import (
    CARTS,
    SESSIONS,
    Visit,
    VisitClient,
    list_keys,
)
from dynamo_client import connect

SHORT_TTL_S, LONG_TTL_S = 20, 86_400
LASTING_EVERY, DELETED_EVERY = 5, 15
"""Both are coprime with the number of session tables, so that each table gets its share."""
INVOICES_MIN = 4 * DELETED_EVERY * len(SESSIONS)
"""Enough for a delete in every table within the first quarter."""
BATCH_VISITS = 200
COPIES = dict.fromkeys((CARTS, *SESSIONS), NODES)
PATIENCE_S, TIMEOUT_MS = 180.0, 10_000


def run_expiry_drill(invoices: Sequence[Invoice], in_flight: int, as_json: bool) -> NoReturn:
    """Print each step and the result, and exit with 0 or 1. Raises CannotMeasure."""
    if len(invoices) < INVOICES_MIN:
        raise CannotMeasure(
            f"--expiry needs {INVOICES_MIN} invoices, and got {len(invoices)}; read more lines"
        )
    runner = Runner(None, None, as_json=as_json)
    report: dict[str, object] = {
        "carts": len(invoices),
        "lines": sum(len(invoice.rows) for invoice in invoices),
    }
    execute = partial(_execute, _plan_visits(invoices), in_flight, runner.log)
    try:
        report |= runner.run(execute, holds=lambda _: True, keep_data=True)
    except Violation as violation:
        runner.out.print(str(violation), style="bold red", soft_wrap=True, markup=False)
        runner.finish(False, report | {"failure": str(violation)})
    summary = ", ".join(f"{count:,} {name.replace('_', ' ')}" for name, count in report.items())
    runner.out.print(summary, style="green", soft_wrap=True)
    runner.finish(True, report)


def _plan_visits(invoices: Sequence[Invoice]) -> list[Visit]:
    return [
        Visit(each, SESSIONS[at % len(SESSIONS)], SHORT_TTL_S if at % LASTING_EVERY else LONG_TTL_S)
        for at, each in enumerate(invoices)
    ]


async def _execute(
    visits: list[Visit], in_flight: int, log: Log, directory: Path, stack: AsyncExitStack
) -> dict[str, int]:
    stack.enter_context(client_environment({}))
    port, timing = free_base_port(), {"preset": "local", **QUICK_GC}
    sites = assign_addresses(node_names(NODES), port, port)
    nodes = NodeGroup(directory, sites, {}, tables={}, timing=timing)
    await stack.enter_async_context(nodes)
    db = await stack.enter_async_context(connect(*nodes.seeds, timeout_ms=TIMEOUT_MS))
    await eventually(partial(find_unsettled, db, nodes.names), PATIENCE_S)
    client = VisitClient(db, PATIENCE_S)
    await client.create_tables()
    tables = map_table_ids(await db.tables(), COPIES)
    stores = StoreChecker([*nodes.by_name.values()], tables, PATIENCE_S)
    await _Drill(nodes, client, stores, in_flight, log).run(visits)
    for node in nodes.by_name.values():
        if node.has_logged_exception():
            raise Violation(f"{node.name} logged an exception")
    return client.counts


class _Drill:
    """The methods raise Violation or CannotMeasure."""

    def __init__(
        self, nodes: NodeGroup, client: VisitClient, stores: StoreChecker, in_flight: int, log: Log
    ) -> None:
        self._reverted, self._client, self._stores = nodes.by_name[nodes.names[0]], client, stores
        self._in_flight = in_flight
        self._log = add_timestamps(log)
        self._unread = asyncio.Queue[tuple[float, list[Visit]] | None]()
        """Written batches, with the time at which to read them. None follows the last."""

    async def run(self, visits: list[Visit]) -> None:
        deleted = visits[: len(visits) // 4 : DELETED_EVERY]
        numbers = {each.invoice.number for each in deleted}
        lasting = [each for each in visits[::LASTING_EVERY] if each.invoice.number not in numbers]
        await run_both(self._replay(visits, deleted), self._read_before_expiry())

        # The stores come first, because reads would repair them.
        await self._stores.wait_for_copies(list_keys(lasting), COPIES)
        await self._stores.wait_until_deleted(list_keys(deleted))
        await self._for_each(lasting, self._client.verify)
        self._log(f"each store has the {len(lasting):,} lasting visits, and no deleted one")
        await self._for_each(lasting, self._client.delete)
        await self._stores.wait_until_collected(list_keys(visits))
        self._log("each store is empty: no value, tombstone or hint")

    async def _replay(self, visits: list[Visit], deleted: list[Visit]) -> None:
        node, quarter, half = self._reverted, len(visits) // 4, len(visits) // 2
        await self._write(visits[:quarter])
        await self._stores.wait_for_copies(list_keys(deleted), COPIES)
        image = await node.take_image("image")
        self._log(f"took an image of {node.name} after {quarter:,} visits")
        await self._for_each(deleted, self._client.delete)
        # The visits from here to the half are still live at the revert.
        recent = half - min(BATCH_VISITS, quarter // 2)
        await self._write(visits[quarter:recent])
        await self._stores.wait_until_collected(list_keys(deleted))
        self._log(f"deleted {len(deleted):,} of them; their tombstones are collected")
        await self._write(visits[recent:half])
        await run_both(self._revert(image), self._write(visits[half:]))
        self._log(f"wrote all {len(visits):,} visits")
        self._unread.put_nowait(None)

    async def _revert(self, image: Path) -> None:
        self._log(f"reverting {self._reverted.name}")
        await self._reverted.revert(image, PATIENCE_S)
        self._log(f"{self._reverted.name} is healthy")

    async def _write(self, visits: list[Visit]) -> None:
        for batch in batched(visits, BATCH_VISITS, strict=False):
            due_s = time.monotonic() + SHORT_TTL_S / 2
            await self._for_each(batch, self._client.write)
            self._unread.put_nowait((due_s, [each for each in batch if each.ttl_s == SHORT_TTL_S]))

    async def _read_before_expiry(self) -> None:
        while written := await self._unread.get():
            due_s, batch = written
            await asyncio.sleep(due_s - time.monotonic())
            await self._for_each(batch, self._client.verify)

    async def _for_each(
        self, visits: Sequence[Visit], do: Callable[[Visit], Awaitable[None]]
    ) -> None:
        await for_each(visits, do, in_flight=self._in_flight)
