"""Write a file's products to a running shop.

Stock is set before a product enters the catalog, and only if the product has neither units nor
sales. An interrupted import can therefore be repeated, and a repeat does not restock what was sold
meanwhile. The counts come from the plan, so a retried write cannot distort them.

The writes for an export's row are conditional on the product and the stock that the plan read, so a
concurrent change makes the row invalid. The stock is written first, and stays if the product fails.
"""

import secrets
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import islice

from dynamo_protos.shop import (
    catalog_pb2,
    catalog_pb2_grpc,
    inventory_pb2,
    inventory_pb2_grpc,
)
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.money import as_message
from dynamo_shop.runtime.peers import Peers, ignore_reasons
from dynamo_shop.tools.importer.batching import BATCH, BatchSizer, call_once
from dynamo_shop.tools.importer.contents import FileContents
from dynamo_shop.tools.importer.lookups import READ_BATCH, CatalogLookup, StockLookup
from dynamo_shop.tools.importer.planning import ExportedCount, Plan, Planner, Step, list_changed
from dynamo_shop.tools.importer.priced_categories import PricedCategories
from dynamo_shop.tools.importer.progress import Progress
from dynamo_shop.tools.importer.rows import BadRow
from dynamo_shop.tools.importer.shelves import Shelf, reconcile_count
from dynamo_shop.tools.importer.unrecorded import describe_count_risk
from dynamo_shop.tools.importer.updates import Update
from dynamo_shop.tools.importer.versions import describe_kept
from dynamo_shop.util.concurrency import for_each

BATCH_BYTES = 1 << 20
"""A write ends at BATCH products or at this size."""
CONCURRENT_BATCHES = 2
"""Raising it makes shoppers wait behind more of the import."""
CONCURRENT_ROWS = 8
"""The same, for a batch's conditional writes, which take one call each."""
TIMEOUT_MS = 60_000


class ProductLoader:
    """Loads one file. `currencies` are those in which the shop can sell; None means any."""

    def __init__(
        self,
        peers: Peers,
        *,
        default_stock: int | None,
        reset_stock: bool,
        currencies: Collection[str] | None = None,
    ) -> None:
        self._catalog = peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        self._inventory = peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
        self._stocks, self._categories = StockLookup(peers), PricedCategories(peers)
        self._lookup, self._currencies = CatalogLookup(peers), currencies
        self._default_stock, self._reset_stock = default_stock, reset_stock
        self._request_id, self._sizer = secrets.token_hex(16), BatchSizer()
        self.plan = Plan()
        """Has the notes and the problems, including those of the writes."""
        self.counts: Counter[str] = Counter()
        """The outcomes of the finished steps, the products that were `stocked`, and those whose
        stock was `kept` although the file's differs."""

    async def compare(self, contents: FileContents, progress: Progress) -> None:
        """Make the plan, and write nothing. Raises PeerFailed or InvalidArgument."""
        planner = Planner(
            contents, self._lookup, self._categories, self._default_stock, self._currencies
        )
        self.plan = await planner.plan(progress)
        await self._reconcile_exported_counts(contents)
        await self._warn_of_counts(describe_count_risk(contents.columns))
        check_problems(len(self.plan.problems), contents.options.skips_invalid)

    async def load(self, contents: FileContents, progress: Progress | None = None) -> None:
        """Raises PeerFailed, Indeterminate, or InvalidArgument before anything is written."""
        progress = progress or Progress()
        await self.compare(contents, progress)
        if not self._reset_stock:
            await self._limit_shared_stock(contents.stock_pools.values())

        async def load_batch(batch: Sequence[Step]) -> None:
            await self._sizer.run(batch, lambda steps: self._write(contents, steps))

        steps = progress.track("products imported", self.plan.steps, len(self.plan.steps))
        await for_each(_split_steps(steps), load_batch, CONCURRENT_BATCHES)

    async def _reconcile_exported_counts(self, contents: FileContents) -> None:
        plan = self.plan
        waiting = ((plan.steps[each.at], each) for each in plan.exported_counts)
        while batch := list(islice(waiting, BATCH)):
            shelves = await self._stocks.read_shelves([s.product.product_id for s, _ in batch])
            for (step, exported), current in zip(batch, shelves, strict=True):
                try:
                    plan.steps[exported.at] = self._reconcile(step, exported, current)
                except BadRow as error:
                    plan.problems.append(contents.columns.describe(step.line, error))
                    plan.steps[exported.at] = Step(step.line, "invalid", step.product)

    def _reconcile(self, step: Step, exported: ExportedCount, current: Shelf) -> Step:
        """Return the step with the count to set, if any. Raises BadRow."""
        if step.stock is None:
            return step
        (_, shelf, history, record), is_new = exported, step.outcome == "created"
        count, note = reconcile_count(
            step.stock, shelf, current, is_new=is_new, resets=self._reset_stock
        )
        is_written = count is not None and (self._reset_stock or not any(current))
        if history and is_written:
            if is_new or history.is_edit("stock", shelf.units, current.units, step.stock):
                edits = history.add_edit("stock", step.stock).applied_edits
                step = step._replace(record=record._replace(applied_edits=edits).encode())
            else:
                count, note = None, describe_kept("stock")
        if note:
            self.plan.notes.add(note, step.line)
        return step._replace(stock=count, shelf=current if history else None)

    async def _warn_of_counts(self, warning: str) -> None:
        """Units or sales show that an earlier import did not overrule the product's count."""
        waiting = (self.plan.steps[at] for at in self.plan.unrecorded_counts)
        while steps := list(islice(waiting, READ_BATCH)):
            stocks = await self._stocks.read([each.product.product_id for each in steps])
            for step, stock in zip(steps, stocks, strict=True):
                if step.stock and not (stock.on_hand or stock.sold):
                    self.plan.notes.add(warning, step.line)

    async def _limit_shared_stock(self, all_pools: Iterable[list[int]]) -> None:
        """Give a new variant only the shared units that earlier imports left to no other."""
        waiting = iter(all_pools)
        while pools := list(islice(waiting, READ_BATCH)):
            steps = {at: self.plan.steps[at] for pool in pools for at in pool}
            stocks = await self._stocks.read([each.product.product_id for each in steps.values()])
            given = {at: s.on_hand + s.sold for at, s in zip(steps, stocks, strict=True)}
            for pool in pools:
                left = max(0, sum((steps[at].stock or 0) - given[at] for at in pool))
                for at in pool:
                    if (share := steps[at].stock) and not given[at]:
                        self.plan.steps[at] = steps[at]._replace(stock=min(share, left))
                        left = max(0, left - share)

    async def _write(self, contents: FileContents, steps: Sequence[Step]) -> None:
        """Safe to repeat. A SKU has its record before its product, so no other takes its id.

        A merged row's record comes last, because it says that the row's edits have been applied.
        """
        await self._put_records(each for each in steps if not each.version)
        stocks = await self._set_stock(steps)
        refused = {id: BadRow("stock", cause) for id, cause in stocks.refused.items()}

        async def put_row(step: Step) -> None:
            if not await self._put_if_unchanged(step):
                id, rest = (
                    step.product.product_id,
                    " except for its stock" * (step.stock is not None),
                )
                problem = f"{id!r} changed during the import, so the row was skipped{rest}"
                refused[id] = BadRow("product", f"{problem}; import the file again")

        puts = [
            s
            for s in steps
            if s.outcome in ("created", "updated") and s.product.product_id not in refused
        ]
        await self._put_products([each for each in puts if each.version is None])
        await for_each([s for s in puts if s.version is not None], put_row, CONCURRENT_ROWS)
        accepted = [each for each in steps if each.product.product_id not in refused]
        await for_each([s for s in accepted if s.outcome == "removed"], self._remove, READ_BATCH)
        await self._put_records(each for each in accepted if each.version)
        self.counts.update(each.outcome for each in accepted if each.outcome != "left out")
        self.counts.update(stocked=stocks.stocked, kept=stocks.kept, invalid=len(refused))
        for each in steps:
            if error := refused.get(each.product.product_id):
                self.plan.problems.append(contents.columns.describe(each.line, error))

    async def _put_records(self, steps: Iterable[Step]) -> None:
        if records := {s.product.product_id: s.record for s in steps if s.record is not None}:
            request = catalog_pb2.PutImportRecordsRequest(records=records)
            await call_once(self._catalog.PutImportRecords, request, "catalog")

    async def _put_if_unchanged(self, step: Step) -> bool:
        """Return whether the product has the step's values, perhaps from an earlier attempt."""
        with ignore_reasons("VERSION_CHANGED"):
            await self._put_products([step], step.version)
            return True
        request = catalog_pb2.BatchGetStoredProductsRequest(product_ids=[step.product.product_id])
        found = await call_once(self._catalog.BatchGetStoredProducts, request, "catalog")
        if not found.products:
            return False
        differing = list_changed(found.products[0], Update(step.product, step.changes))
        return {*differing}.isdisjoint(step.only or differing)

    async def _put_products(self, steps: Sequence[Step], version: str | None = None) -> None:
        """An update writes only the changed fields, so concurrent edits and removals survive."""
        requests = defaultdict[tuple[str, ...], catalog_pb2.BatchPutProductsRequest](
            lambda: catalog_pb2.BatchPutProductsRequest(expected_version=version)
        )
        for step in steps:
            requests[step.only].products.append(step.product)
            for at_ms, price in step.changes:
                requests[step.only].scheduled_prices.add(
                    product_id=step.product.product_id, at_ms=at_ms, price=as_message(price)
                )
        for only, request in requests.items():
            request.only.extend(only)
            request.keep_removed = True
            await call_once(self._catalog.BatchPutProducts, request, "catalog")

    async def _remove(self, step: Step) -> None:
        request = catalog_pb2.DeleteProductRequest(product_id=step.product.product_id)
        await call_once(self._catalog.DeleteProduct, request, "catalog")

    async def _set_stock(self, steps: Sequence[Step]) -> inventory_pb2.BatchSetStockResponse:
        targets = {s.product.product_id: s.stock for s in steps if s.stock is not None}
        if not targets:
            return inventory_pb2.BatchSetStockResponse()
        request = inventory_pb2.BatchSetStockRequest(request_id=self._request_id, skip_refused=True)
        if self._reset_stock:  # a count includes the sold units that are not packed
            request.reset_id = self._request_id
            # Sales are read first, so that a concurrent one is subtracted at least once.
            request.sold.update({s.product_id: s.sold for s in await self._stocks.read([*targets])})
            unpacked = dict(await self._stocks.count_unpacked([*targets]))
            for step in steps:
                if (shelf := step.shelf) and (id := step.product.product_id) in targets:
                    request.sold[id], unpacked[id] = shelf.sold, shelf.unpacked
                    request.expected_totals[id] = shelf.units - shelf.unpacked + shelf.sold
            targets = {id: max(0, units - unpacked.get(id, 0)) for id, units in targets.items()}
        request.units.update(targets)
        return await call_once(self._inventory.BatchSetStock, request, "inventory")


def check_problems(count: int, skips_invalid: bool) -> None:
    """Raise InvalidArgument if invalid rows forbid the import."""
    if count and not skips_invalid:
        problem = f"invalid rows: {count:,}; nothing was imported"
        raise InvalidArgument("FILE", f"{problem}; correct them or pass --skip-invalid")


def _split_steps(steps: Iterable[Step]) -> Iterator[list[Step]]:
    batch, size = list[Step](), 0
    for step in steps:
        batch.append(step)
        size += step.product.ByteSize() + len(step.record or "")
        if len(batch) == BATCH or size >= BATCH_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
