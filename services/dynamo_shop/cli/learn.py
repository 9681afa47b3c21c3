"""Compute `shop_related` from the shop's orders or a CSV file of invoices.

Products without new results keep their previous recommendations.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from dynamo.inputs.errors import InputError
from dynamo.inputs.source import open_source
from dynamo.inputs.tables import read_table
from dynamo_client import DynamoError, StrongTable, Table
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.ids import check_id
from dynamo_shop.order.logic import from_value
from dynamo_shop.recommendation.learning import related_products

BASKETS_MAX = 1_000_000
"""Further baskets are ignored. Raising it costs about 2 KB per basket of 20 products."""
BATCH = 500
ATTEMPTS = 5
CANCELLED = "C"
"""Invoice number prefix that marks a cancellation."""
TIMEOUT_MS = 10_000
_COLUMNS = ("InvoiceNo", "StockCode")


class LearningCounts(NamedTuple):
    baskets: int
    products: int


async def read_order_baskets(orders: StrongTable) -> list[Collection[str]]:
    """Return the product ids of each order."""
    baskets: list[Collection[str]] = []
    async for entry in orders.scan(limit=BASKETS_MAX, timeout_ms=TIMEOUT_MS):
        baskets.append({line.product_id for line in from_value(entry.value).lines})
    return baskets


def read_file_baskets(file: Path) -> list[Collection[str]]:
    """Return the product ids of each invoice. Raises InvalidArgument or OSError."""
    baskets: defaultdict[str, set[str]] = defaultdict(set)
    for invoice, product_id in _read_invoice_lines(file):
        if not invoice or invoice.startswith(CANCELLED):
            continue
        with suppress(InvalidArgument):  # skip stock codes that are not valid ids
            check_id("StockCode", product_id)
            baskets[invoice].add(product_id)
    return list(islice(baskets.values(), BASKETS_MAX))


async def store_recommendations(baskets: list[Collection[str]], related: Table) -> LearningCounts:
    products, rows = 0, related_products(baskets) if baskets else iter(())
    while batch := list(islice(rows, BATCH)):
        await _write(related, batch)
        products += len(batch)
    return LearningCounts(len(baskets), products)


async def _write(related: Table, batch: list[tuple[str, list[str]]]) -> None:
    """Write a batch, retrying the failed items."""
    failed: list[DynamoError] = []
    for _ in range(ATTEMPTS):
        results = await related.batch_put(batch, timeout_ms=TIMEOUT_MS)
        failed = [result for result in results if isinstance(result, DynamoError)]
        if not failed:
            return
        outcomes = zip(batch, results, strict=True)
        batch = [write for write, result in outcomes if isinstance(result, DynamoError)]
    raise failed[0]


def _read_invoice_lines(file: Path) -> Iterator[tuple[str, str]]:
    """Yield (invoice, product id). Both are ASCII, so damage in other columns is tolerated."""
    try:
        with open_source(file) as source:
            for _, (invoice, product) in read_table(source, _COLUMNS, lossy=True).select(_COLUMNS):
                yield str(invoice).strip(), str(product).strip()
    except InputError as error:
        raise InvalidArgument("FILE", str(error)) from error
