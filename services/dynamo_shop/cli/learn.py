"""What is bought together, learned anew: baskets from this shop's orders or from a file.

orders, or a CSV ─▶ baskets ─▶ what goes with what (recommendation/learning.py) ─▶ shop_related

A product that the baskets say nothing of keeps what was learned before.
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
from dynamo_shop.domain.errors import Refused
from dynamo_shop.domain.ids import check_id
from dynamo_shop.order.logic import from_value
from dynamo_shop.recommendation.learning import related_products

BASKETS_MAX = 1_000_000
"""Raising it: more memory, some 2 KB for a basket of 20; further ones are not looked at."""
BATCH = 500
ATTEMPTS = 5
CANCELLED = "C"
"""What an invoice's number begins with that takes another one back."""
CALL_MS = 10_000
_COLUMNS = ("InvoiceNo", "StockCode")


class Learned(NamedTuple):
    """From how much, and for how many products."""

    baskets: int
    products: int


async def baskets_of(orders: StrongTable) -> list[Collection[str]]:
    """What each order of the shop has. Raises DynamoError, Unreadable."""
    baskets: list[Collection[str]] = []
    async for entry in orders.scan(limit=BASKETS_MAX, timeout_ms=CALL_MS):
        baskets.append({line.product_id for line in from_value(entry.value).lines})
    return baskets


def baskets_in(file: Path) -> list[Collection[str]]:
    """What each invoice of a CSV has, packed or not. Raises Refused, OSError."""
    baskets: defaultdict[str, set[str]] = defaultdict(set)
    for invoice, product_id in _read_invoice_lines(file):
        if not invoice or invoice.startswith(CANCELLED):
            continue
        with suppress(Refused):  # no product of a shop is called so
            check_id("StockCode", product_id)
            baskets[invoice].add(product_id)
    return list(islice(baskets.values(), BASKETS_MAX))


async def learn(baskets: list[Collection[str]], related: Table) -> Learned:
    """Write what goes with what. Raises DynamoError."""
    products, found = 0, related_products(baskets) if baskets else iter(())
    while batch := list(islice(found, BATCH)):
        await _write(related, batch)
        products += len(batch)
    return Learned(len(baskets), products)


async def _write(related: Table, batch: list[tuple[str, list[str]]]) -> None:
    """All of them, those that fail several times."""
    failed: list[DynamoError] = []
    for _ in range(ATTEMPTS):
        answers = await related.batch_put(batch, timeout_ms=CALL_MS)
        failed = [answer for answer in answers if isinstance(answer, DynamoError)]
        if not failed:
            return
        fates = zip(batch, answers, strict=True)
        batch = [write for write, answer in fates if isinstance(answer, DynamoError)]
    raise failed[0]


def _read_invoice_lines(file: Path) -> Iterator[tuple[str, str]]:
    """Yield (invoice, product id). Both are ASCII, so damage in other columns is tolerated."""
    try:
        with open_source(file) as source:
            for _, (invoice, product) in read_table(source, _COLUMNS, lossy=True).select(_COLUMNS):
                yield str(invoice).strip(), str(product).strip()
    except InputError as error:
        raise Refused("FILE", str(error)) from error
