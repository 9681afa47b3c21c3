"""Stores the retail data in three tables of different kinds.

    order   customer, time and invoice ─▶ country, lines     last write wins
    stock   stock code ─▶ quantity sold, last line counted   strong
    cart    customer ─▶ map of stock code to counter         CRDT

Loading is idempotent: orders are overwritten, stock records the last line it counted, and carts
receive only the missing quantities.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import batched

from dynamo_bench.harness.concurrency import for_each, raise_first_error
from dynamo_bench.harness.retail.accounts import Line, Order, OrderTotals
from dynamo_client import Database, Entry

NAMES = ("order", "stock", "cart")
LINES = 50_000
"""Lines per chunk. Raising it uses more memory; lowering it needs more stock updates."""
BATCH = 100
"""Orders per batch. The longest has 1,114 lines, so a batch stays below 16 MiB."""
BATCHES_IN_FLIGHT, IN_FLIGHT = 4, 32

Report = Callable[[int], None]
"""Receives the number of lines or carts done."""


class RetailTables:
    """Every method may raise DynamoError and is safe to retry."""

    def __init__(self, database: Database, names: Sequence[str] = NAMES) -> None:
        orders, stock, carts = names
        self.orders = database.table(orders)
        self.stock = database.strong(stock)
        self.carts = database.table(carts)

    async def load(self, orders: Iterable[Order], report: Report = lambda _: None) -> None:
        """Write orders and update stock. `orders` must always start at the file's first line."""
        done = 0
        for chunk in _split_chunks(orders):
            batches = batched(chunk, BATCH, strict=False)
            await for_each(batches, self._put, in_flight=BATCHES_IN_FLIGHT)

            moves: dict[str, list[tuple[int, int]]] = defaultdict(list)
            for order in chunk:
                for line in order.lines:
                    done += 1
                    moves[line.code].append((done, line.pieces))
            await for_each(moves.items(), self._sell, in_flight=IN_FLIGHT)
            report(done)

    async def fill_carts(self, totals: OrderTotals, report: Report = lambda _: None) -> None:
        """Set each customer's cart to their latest order."""
        done = 0

        async def fill(cart: tuple[str, dict[str, int]]) -> None:
            nonlocal done
            await self._fill(*cart)
            done += 1
            report(done)

        await for_each(totals.carts.items(), fill, in_flight=IN_FLIGHT)

    async def query_month(self, customer: str, month: str) -> list[Order]:
        """Return a customer's orders of a month (YYYY-MM), oldest first."""
        return [decode_order(entry) async for entry in self.orders.query(customer, prefix=month)]

    async def read_totals(self) -> OrderTotals:
        """Compute the totals by reading all three tables."""
        totals = OrderTotals()
        async for entry in self.orders.scan():
            totals.add(decode_order(entry))

        async def read_stock(code: str) -> None:
            sold, _ = (await self.stock.get(code)).get((0, 0))
            totals.sold[code] = sold

        await for_each(list(totals.sold), read_stock, in_flight=IN_FLIGHT)
        totals.carts = {cart.key.decode(): cart.value async for cart in self.carts.scan()}
        return totals

    async def _put(self, orders: Sequence[Order]) -> None:
        written = await self.orders.batch_put(
            (order.customer, (order.country, order.lines), None, f"{order.time} {order.invoice}")
            for order in orders
        )
        raise_first_error(written)

    async def _sell(self, moves: tuple[str, list[tuple[int, int]]]) -> None:
        """Count an article's (line number, quantity) pairs exactly once."""
        code, lines = moves

        def sell(stock: tuple[int, int] | None) -> tuple[int, int]:
            sold, counted = stock or (0, 0)
            new = [pieces for number, pieces in lines if number > counted]
            return sold + sum(new), max(counted, lines[-1][0])

        await self.stock.update(code, sell)

    async def _fill(self, customer: str, target: dict[str, int]) -> None:
        cart = self.carts.map(customer)
        current = await cart.get()
        for code in current.keys() - target.keys():
            await cart.remove(code)
        for code, pieces in target.items():
            if missing := pieces - current.get(code, 0):
                await cart.counter(code).add(missing)


def _split_chunks(orders: Iterable[Order]) -> Iterator[list[Order]]:
    chunk: list[Order] = []
    lines = 0
    for order in orders:
        chunk.append(order)
        lines += len(order.lines)
        if lines >= LINES:
            yield chunk
            chunk, lines = [], 0
    if chunk:
        yield chunk


def decode_order(entry: Entry) -> Order:
    time, _, invoice = entry.sort_key.decode().rpartition(" ")
    country, lines = entry.value
    return Order(entry.key.decode(), time, invoice, country, [Line(*line) for line in lines])
