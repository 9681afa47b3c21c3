"""Loads invoice lines through boto3's batch writer, and reads them back through Query."""

import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from decimal import Decimal
from typing import Any, NamedTuple

from dynamo_bench.harness.retail.dataset import Invoice

THREADS = 4
SAMPLED_INVOICES = 200
"""About this many are compared line by line; every line is part of a product's totals."""
TABLE, INDEX = "retail", "by-product"

Item = dict[str, Any]


class Totals(NamedTuple):
    lines: int
    quantity: Decimal
    revenue: Decimal


class Report(NamedTuple):
    products: int
    in_file: Totals
    queried: Totals
    mismatches: list[str]
    query_s: float


def load(endpoint: str, invoices: Sequence[Invoice]) -> float:
    """Create and fill the table; return the seconds that filling took."""

    def write(table: Any, share: Sequence[Invoice]) -> None:
        with table.batch_writer() as batch:
            for invoice in share:
                for item in _build_items(invoice):
                    batch.put_item(item)

    with _open_table(endpoint) as table:
        _create_table(table.meta.client)
    return _run_in_threads(endpoint, write, invoices)


def verify(endpoint: str, invoices: Sequence[Invoice]) -> Report:
    """Compare each product's totals in the table's index with the file's."""
    expected: dict[str, Totals] = defaultdict(lambda: _add([]))
    for invoice in invoices:
        for item in _build_items(invoice):
            expected[item["product"]] = _add([expected[item["product"]], _count(item)])
    found: dict[str, Totals] = {}

    def read(table: Any, products: Sequence[str]) -> None:
        for product in products:
            found[product] = _add(map(_count, _query(table, "product", product, IndexName=INDEX)))

    query_s = _run_in_threads(endpoint, read, list(expected))
    mismatches = [f"product {code}" for code in expected if found[code] != expected[code]]
    with _open_table(endpoint) as table:
        for invoice in invoices[:: len(invoices) // SAMPLED_INVOICES or 1]:
            if list(_query(table, "invoice", invoice.number)) != _build_items(invoice):
                mismatches.append(f"invoice {invoice.number}")
    totals = _add(expected.values()), _add(found.values())
    return Report(len(expected), *totals, mismatches, query_s)


def _run_in_threads(
    endpoint: str, work: Callable[[Any, Any], None], inputs: Sequence[Any]
) -> float:
    """Give each thread a table and a share of the inputs; return the elapsed seconds."""
    with ExitStack() as stack, ThreadPoolExecutor(THREADS) as pool:
        tables = [stack.enter_context(_open_table(endpoint)) for _ in range(THREADS)]
        started_s = time.perf_counter()
        list(pool.map(work, tables, [inputs[first::THREADS] for first in range(THREADS)]))
        return time.perf_counter() - started_s


@contextmanager
def _open_table(endpoint: str) -> Iterator[Any]:
    import boto3
    from botocore.config import Config

    session = boto3.Session("dummy", "dummy", region_name="us-east-1")
    config = Config(proxies={}, defaults_mode="legacy")
    resource = session.resource("dynamodb", endpoint_url=endpoint, config=config)
    with closing(resource.meta.client):
        yield resource.Table(TABLE)


def _create_table(client: Any) -> None:
    def build_keys(partition: str, sort: str) -> list[dict[str, str]]:
        roles = {partition: "HASH", sort: "RANGE"}
        return [{"AttributeName": name, "KeyType": role} for name, role in roles.items()]

    types = {"invoice": "S", "line": "N", "product": "S", "sold": "S"}
    index = {"IndexName": INDEX, "KeySchema": build_keys("product", "sold")}
    projection = {"ProjectionType": "INCLUDE", "NonKeyAttributes": ["quantity", "price"]}
    client.create_table(
        TableName=TABLE,
        BillingMode="PAY_PER_REQUEST",
        AttributeDefinitions=[{"AttributeName": n, "AttributeType": t} for n, t in types.items()],
        KeySchema=build_keys("invoice", "line"),
        GlobalSecondaryIndexes=[{**index, "Projection": projection}],
    )
    client.get_waiter("table_exists").wait(TableName=TABLE)


def _build_items(invoice: Invoice) -> list[Item]:
    return [
        {
            "invoice": invoice.number,
            "line": line,
            "product": code,
            "description": text,
            "quantity": Decimal(quantity),
            "sold": date,
            "price": Decimal(price),
            "customer": customer or None,
            "country": country,
        }
        for line, (_, code, text, quantity, date, price, customer, country) in enumerate(
            invoice.rows
        )
    ]


def _query(table: Any, attribute: str, value: str, **options: Any) -> Iterator[Item]:
    options["KeyConditionExpression"] = f"{attribute} = :value"
    while True:
        page = table.query(ExpressionAttributeValues={":value": value}, **options)
        yield from page["Items"]
        if "LastEvaluatedKey" not in page:
            return
        options["ExclusiveStartKey"] = page["LastEvaluatedKey"]


def _count(item: Item) -> Totals:
    return Totals(1, item["quantity"], item["quantity"] * item["price"])


def _add(parts: Iterable[Totals]) -> Totals:
    lines, quantity, revenue = 0, Decimal(0), Decimal(0)
    for part in parts:
        lines += part.lines
        quantity += part.quantity
        revenue += part.revenue
    return Totals(lines, quantity, revenue)
