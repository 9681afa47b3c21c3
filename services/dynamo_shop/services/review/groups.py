"""One summary for each variant group, so that a page's cost does not depend on its variants.

    shop_review    `group GROUP`       -> by reviewed variant: its histogram and newest reviewers
                   `groups PRODUCT`    -> every group that may count this reviewed product
                   `groups are counted`, `feed cursor`

A review is stored under the variant for which it was written, and follows it into another group.
`sync` recounts a product in its current group, and removes it from the others.

Invariant: every change of a product's reviews or group is followed by a `sync`. A timer precedes
each write of a review, and the catalog's feed sets one for each reviewed product that changes.
A `sync` counts after it has read the summary and stores by compare-and-set, so the last one wins.
Releases before 0.9.0 do not sync, so a recount also compares the summaries with the reviews.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, TypeAlias

from dynamo_client import MSGPACK, Conflict, DynamoError
from dynamo_protos.shop import catalog_pb2, catalog_pb2_grpc
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.review.logic import (
    PageQuery,
    Review,
    VariantSummary,
    plan_page,
    summarize_variant,
)
from dynamo_shop.services.review.reader import (
    CACHE_TTL_S,
    CACHED_PRODUCTS_MAX,
    NEWEST,
    REVIEWS,
    WRITE_MS,
    ReviewReader,
)
from dynamo_shop.store.batches import (
    drop_errors,
    read_each_strong,
    read_strong_batch,
    require_success,
)
from dynamo_shop.store.recounts import repeat_recount
from dynamo_shop.store.timers import TIMERS, DurableTimers
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.concurrency import await_both, for_each, run_together, split_batches
from dynamo_shop.util.deadline import Deadline

CONCURRENCY, TIMEOUT_MS, WAIT_MS, PAUSE_S, TIMER_POLL_S = 8, 10_000, 20_000, 2.0, 5.0
CATALOG_BATCH_SIZE = 50
CATALOG_LAG_MS = 12_000
"""How long the catalog's caches can be behind its feed."""
UNSAVED_PRODUCTS = 10_000
"""Products of a backlog that a restart may read again. Lowering it saves the cursor more often."""

GroupSummary: TypeAlias = dict[str, VariantSummary]
"""By product id."""

_COUNTED, _CURSOR = "groups are counted", "feed cursor"


class GroupSummaries:
    """Every method may raise PeerFailed or DynamoError."""

    def __init__(self, host: ServiceHost, reader: ReviewReader) -> None:
        self._catalog = host.peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        self._table, self._reader, self._wall_ms = (
            host.tables.strong(REVIEWS.name),
            reader,
            host.wall_ms,
        )
        self._timers = DurableTimers(host.tables.table(TIMERS.name), "rating", host.wall_ms)
        self._pages = Cache[tuple[str, ...], dict[str, GroupSummary | DynamoError]](
            CACHED_PRODUCTS_MAX, CACHE_TTL_S
        )
        self._listed = Cache[tuple[str, PageQuery], list[Review]](CACHED_PRODUCTS_MAX, CACHE_TTL_S)

    async def read(
        self, ids: Sequence[str], deadline: Deadline
    ) -> dict[str, GroupSummary | DynamoError]:
        """Return the summary of each product's group, or the error of reading it.

        Products without a group are left out.
        """
        found = await self._pages.get(tuple(ids), partial(self._load, ids, deadline))
        if any(isinstance(each, DynamoError) for each in found.values()):
            self._pages.invalidate(tuple(ids))
        return found

    async def list_page(
        self, id: str, group: GroupSummary, page: PageQuery, deadline: Deadline
    ) -> list[Review]:
        """Return a page of the reviews of a product's group."""

        async def load() -> list[Review]:
            named, whole = plan_page(group, page, NEWEST)
            keys = [(each.product_id, each.user_id) for each in named]
            found, others = await await_both(
                self._reader.read_batch(keys, deadline), self._reader.list_together(whole, deadline)
            )
            if [each.position for each in page.select(found)] != [each.position for each in named]:
                return page.select(await self._reader.list_together(group, deadline))  # outdated
            return page.select([*found, *others])

        return await self._listed.get((id, page), load)

    async def list_ids(self, group_id: str, deadline: Deadline) -> list[str]:
        request, ids = (
            catalog_pb2.ListVariantsRequest(group_id=group_id, ignore_schedules=True),
            list[str](),
        )
        while True:
            page = await call_peer(self._catalog.ListVariants, request, deadline.left_ms())
            ids += [each.product_id for each in page.products]
            if not page.next_page_token:
                return ids
            request.page_token = page.next_page_token

    @asynccontextmanager
    async def changing(self, id: str, deadline: Deadline) -> AsyncIterator[None]:
        """Enclose every write of a review."""
        await self._timers.set(id, self._wall_ms() + WRITE_MS, deadline.left_ms())
        async with self._reader.changing(id, deadline):
            yield
        with suppress(DynamoError, ShopError):  # the timer repeats it
            await self.sync(id, Deadline(deadline.left_ms() / 2))

    async def sync(self, id: str, deadline: Deadline) -> None:
        current = (await self._find_groups([id], deadline)).get(id, "")
        key = f"groups {id}"
        groups = (await self._table.get(key, timeout_ms=deadline.left_ms())).get([])
        if current not in groups:

            def add(stored: Any) -> list[str]:
                return sorted({*(stored or ()), current})

            groups = (await self._table.update(key, add, timeout_ms=deadline.left_ms())).value
        for group_id in filter(None, groups):
            await self._recount(group_id, id, group_id == current, deadline)

    async def run(self) -> None:
        """Keep the summaries current, until cancelled."""

        async def on_timer(id: str, since_ms: int) -> None:
            await self.sync(id, Deadline(TIMEOUT_MS))

        async def follow() -> None:
            while True:
                with suppress(DynamoError, ShopError):
                    await self._follow_catalog()
                await asyncio.sleep(PAUSE_S)

        await run_together(
            self._timers.watch(on_timer, TIMER_POLL_S),
            follow(),
            repeat_recount(self._correct_summaries),
        )

    async def _load(
        self, ids: Sequence[str], deadline: Deadline
    ) -> dict[str, GroupSummary | DynamoError]:
        if not (groups := await self._find_groups(ids, deadline)):
            return {}
        keys = {_COUNTED, *(f"group {each}" for each in groups.values())}
        keys |= {f"groups {id}" for id in groups}
        results = await read_each_strong(self._table, sorted(keys), deadline)
        items = drop_errors(results)
        found: dict[str, GroupSummary | DynamoError] = {}

        async def complete(id: str) -> GroupSummary:
            """Count what no `sync` has reached: earlier releases' reviews, or a product's move."""
            (summary,) = require_success([results[f"group {groups[id]}"]])
            group = _decode_group(summary.get({}))
            is_reviewed = f"groups {id}" in items and items[f"groups {id}"].found
            missing = [id] if is_reviewed and id not in group else []
            if _COUNTED in items and not items[_COUNTED].found:
                missing = await self.list_ids(groups[id], deadline)
            for each in missing:
                if reviews := await self._reader.query(each, deadline):
                    group[each] = summarize_variant(reviews, NEWEST)
            return group

        async def add(id: str) -> None:
            try:
                found[id] = await complete(id)
            except DynamoError as error:
                found[id] = error

        await for_each(groups, add, CONCURRENCY)
        return found

    async def _find_groups(self, ids: Sequence[str], deadline: Deadline) -> dict[str, str]:
        if not ids:
            return {}
        request = catalog_pb2.BatchGetProductsRequest(product_ids=ids, ignore_schedules=True)
        found = await call_peer(self._catalog.BatchGetProducts, request, deadline.left_ms())
        return {each.product_id: each.group_id for each in found.products if each.group_id}

    async def _recount(self, group_id: str, id: str, is_member: bool, deadline: Deadline) -> None:
        key = f"group {group_id}"
        item = await self._table.get(key, timeout_ms=deadline.left_ms())
        while True:
            group = {name: each for name, each in item.get({}).items() if name != id}
            if is_member and (reviews := await self._reader.query(id, deadline)):
                group[id] = list(summarize_variant(reviews, NEWEST))
            try:
                # Even an unchanged value is written, which fails an older count that is in flight.
                await self._table.put(
                    key, group, if_version=item.version, timeout_ms=deadline.left_ms()
                )
                return
            except Conflict as conflict:
                item = conflict.item
            finally:
                self._pages.clear()
                self._listed.clear()

    async def _correct_summaries(self) -> None:
        """Sync each product whose reviews differ from what the summaries count."""
        ids = set[str]()
        counted = defaultdict[str, dict[str, Any]](dict)
        listed: dict[str, list[str]] = {}
        is_marked = False
        async for entry in self._table.scan():
            key = entry.key.decode()
            kind, _, name = key.partition(" ")
            if key == _COUNTED:
                is_marked = True
            elif kind == "group":
                for id, summary in entry.value.items():
                    counted[id][name] = summary
            elif kind == "groups":
                listed[name] = entry.value
            elif not name:
                ids.add(key)

        async def correct(id: str, groups: dict[str, str]) -> None:
            deadline = Deadline(TIMEOUT_MS)
            group_id = groups.get(id, "")
            reviews = await self._reader.query(id, deadline) if group_id else []
            expected = {group_id: summarize_variant(reviews, NEWEST)} if reviews else {}
            is_equal = MSGPACK.encode(expected) == MSGPACK.encode(counted.get(id, {}))
            if not is_equal or group_id not in listed.get(id, ()):
                await self.sync(id, deadline)

        for batch in split_batches(sorted(ids | counted.keys()), CATALOG_BATCH_SIZE):
            groups = await self._find_groups(batch, Deadline(TIMEOUT_MS))
            await for_each(batch, partial(correct, groups=groups), CONCURRENCY)
        if not is_marked:
            await self._table.put(_COUNTED, True, timeout_ms=TIMEOUT_MS)

    async def _follow_catalog(self) -> None:
        cursor, unsaved = (await self._table.get(_CURSOR, timeout_ms=TIMEOUT_MS)).get(b""), 0
        request = catalog_pb2.ListChangesRequest(cursor=cursor, wait_ms=WAIT_MS, only_ids=True)
        while True:
            changes = await call_peer(self._catalog.ListChanges, request, 2 * WAIT_MS)
            keys = {f"groups {each.product_id}": each.product_id for each in changes.products}
            deadline, due_ms = Deadline(TIMEOUT_MS), self._wall_ms() + CATALOG_LAG_MS
            items = await read_strong_batch(self._table, list(keys), deadline)
            reviewed = {id: due_ms for key, id in keys.items() if items[key].found}
            await self._timers.set_all(reviewed, deadline)
            request.cursor, unsaved = changes.cursor, unsaved + len(keys)
            has_backlog = changes.backfilling or changes.behind
            if unsaved > (UNSAVED_PRODUCTS if has_backlog else 0):
                await self._table.put(_CURSOR, changes.cursor, timeout_ms=TIMEOUT_MS)
                unsaved = 0
            if not has_backlog:
                await asyncio.sleep(PAUSE_S)


def _decode_group(stored: dict[str, Any]) -> GroupSummary:
    return {id: VariantSummary(*each) for id, each in stored.items()}
