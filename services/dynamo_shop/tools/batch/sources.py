"""Read training data from the shop's tables."""

from collections import Counter
from collections.abc import Collection, Iterable

from dynamo_protos.shop import clickstream_pb2
from dynamo_shop.domain.orders import is_cancelled
from dynamo_shop.domain.products.categories import drop_paths
from dynamo_shop.domain.products.offers import is_offer
from dynamo_shop.domain.purchases import Purchase
from dynamo_shop.services.catalog.merging import resolve_product
from dynamo_shop.services.catalog.messages import to_proto
from dynamo_shop.services.catalog.servicer import PRODUCTS
from dynamo_shop.services.clickstream.servicer import HISTORIES
from dynamo_shop.services.order.records import scan_orders
from dynamo_shop.services.user import logic as accounts
from dynamo_shop.services.user.accounts import ACCOUNTS
from dynamo_shop.store.messages import decode_message
from dynamo_shop.store.tables import Tables
from dynamo_shop.tools.batch import invoices
from dynamo_shop.tools.batch.ranking import Search, extract_searches

TIMEOUT_MS = 10_000
SEARCHES_MAX = 100_000
"""Searches read for training. Each takes about 4 KB."""


async def read_purchases(tables: Tables) -> list[Purchase]:
    """Return the orders that were not cancelled, without marketplace offers."""
    purchases: list[Purchase] = []
    async for order in scan_orders(tables):
        if len(purchases) == invoices.BASKETS_MAX:
            break
        if not is_cancelled(order):
            units: Counter[str] = Counter()
            for line in order.lines:
                if not is_offer(line.product_id):
                    units[line.product_id] += line.quantity
            purchases.append(Purchase(units, order.user_id, order.placed_ms))
    return purchases


async def read_opted_out(tables: Tables) -> set[str]:
    """Return the ids of users who have opted out or were erased."""
    entries = tables.strong(ACCOUNTS.name).scan(timeout_ms=TIMEOUT_MS)
    return {
        entry.key.decode()
        async for entry in entries
        if (account := accounts.from_value(entry.value)) and account.do_not_sell
    }


async def read_searches(tables: Tables, excluded: Collection[str], until_ms: int) -> list[Search]:
    """Return the searches in which a result was chosen, except those of the excluded visitors."""
    searches: list[Search] = []
    async for entry in tables.strong(HISTORIES.name).scan(timeout_ms=TIMEOUT_MS):
        if len(searches) >= SEARCHES_MAX:
            break
        if entry.key.decode() not in excluded:
            history = decode_message(clickstream_pb2.Clicks, entry.value).events
            searches += extract_searches(history, until_ms)
    return searches


def anonymize(purchases: Iterable[Purchase], user_ids: Collection[str]) -> list[Purchase]:
    return [each._replace(user_id="") if each.user_id in user_ids else each for each in purchases]


async def read_product_texts(tables: Tables) -> dict[str, str]:
    """Return the words that describe each product on sale."""
    texts = {}
    async for entry in tables.table(PRODUCTS.name).scan(timeout_ms=TIMEOUT_MS):
        stored = resolve_product(entry.values)
        if stored and not (each := to_proto(stored)).removed and not is_offer(each.product_id):
            parts = each.name, each.description, each.brand, *drop_paths(each.categories)
            texts[each.product_id] = " ".join([*parts, *sorted(each.attributes.values())])
    return texts
