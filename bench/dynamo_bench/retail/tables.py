"""A shop's year in three tables, each of the kind that its data wants.

    order   customer, time and invoice ─▶ country, lines        the latest write wins
    stock   stock code ─▶ pieces sold, up to which line         strong: one step at a time
    cart    customer ─▶ map: stock code ─▶ counter of pieces    merges by itself

Loading may be stopped anywhere and done again: an order is written over itself, stock remembers
which lines it has counted, and a cart gets what it lacks. docs/guide/retail.md tells the story.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator

from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.retail.accounts import Books, Line, Order
from dynamo_client import Database, DynamoError, Entry

LINES = 50_000
"""Loaded at a time. Raising it: more memory; lowering it: more steps of each article's stock."""
BATCH = 100
"""Orders written at once; the longest has 1,114 lines, so that 16 MiB are never reached."""
BATCHES_IN_FLIGHT, IN_FLIGHT = 4, 32

Report = Callable[[int], None]
"""Is told how many lines or carts are done."""


class RetailTables:
    """The tables, over one connection. All methods raise DynamoError; then do the same again."""

    def __init__(self, database: Database) -> None:
        self.orders = database.table("order")
        self.stock = database.strong("stock")
        self.carts = database.table("cart")

    async def load(self, orders: Iterable[Order], report: Report = lambda _: None) -> None:
        """Write orders and count stock. `orders`: from the file's first line on, each time."""
        done = 0
        for portion in _portions(orders):
            batches = (portion[at : at + BATCH] for at in range(0, len(portion), BATCH))
            await for_each(batches, self._put, in_flight=BATCHES_IN_FLIGHT)

            moves: dict[str, list[tuple[int, int]]] = defaultdict(list)
            for order in portion:
                for line in order.lines:
                    done += 1
                    moves[line.code].append((done, line.pieces))
            await for_each(moves.items(), self._sell, in_flight=IN_FLIGHT)
            report(done)

    async def fill_carts(self, books: Books, report: Report = lambda _: None) -> None:
        """Put into each customer's cart what was ordered last, to be ordered again."""
        done = 0

        async def fill(cart: tuple[str, dict[str, int]]) -> None:
            nonlocal done
            await self._fill(*cart)
            done += 1
            report(done)

        await for_each(books.carts.items(), fill, in_flight=IN_FLIGHT)

    async def of_month(self, customer: str, month: str) -> list[Order]:
        """A customer's orders of a month, YYYY-MM, in the order of time."""
        return [_order(entry) async for entry in self.orders.query(customer, prefix=month)]

    async def books(self) -> Books:
        """The books as the store has them: everything is read."""
        books = Books()
        async for entry in self.orders.scan():
            books.add(_order(entry))

        async def ask(code: str) -> None:
            sold, _ = (await self.stock.get(code)).get((0, 0))
            books.sold[code] = sold

        await for_each(list(books.sold), ask, in_flight=IN_FLIGHT)
        books.carts = {cart.key.decode(): cart.value async for cart in self.carts.scan()}
        return books

    async def _put(self, orders: list[Order]) -> None:
        written = await self.orders.batch_put(
            (order.customer, (order.country, order.lines), None, f"{order.time} {order.invoice}")
            for order in orders
        )
        for context in written:
            if isinstance(context, DynamoError):
                raise context

    async def _sell(self, moves: tuple[str, list[tuple[int, int]]]) -> None:
        """Count an article's lines, given as (number in the file, pieces), each once for ever."""
        code, lines = moves

        def sell(stock: tuple[int, int] | None) -> tuple[int, int]:
            sold, counted = stock or (0, 0)
            new = [pieces for number, pieces in lines if number > counted]
            return sold + sum(new), max(counted, lines[-1][0])

        await self.stock.update(code, sell)

    async def _fill(self, customer: str, wanted: dict[str, int]) -> None:
        cart = self.carts.map(customer)
        held = await cart.get()
        for code in held.keys() - wanted.keys():
            await cart.remove(code)
        for code, pieces in wanted.items():
            if lacking := pieces - held.get(code, 0):
                await cart.counter(code).add(lacking)


def _portions(orders: Iterable[Order]) -> Iterator[list[Order]]:
    """Some orders after the other, of about LINES lines."""
    portion: list[Order] = []
    lines = 0
    for order in orders:
        portion.append(order)
        lines += len(order.lines)
        if lines >= LINES:
            yield portion
            portion, lines = [], 0
    if portion:
        yield portion


def _order(entry: Entry) -> Order:
    """An order as `_put` wrote it."""
    time, _, invoice = entry.sort_key.decode().rpartition(" ")
    country, lines = entry.value
    return Order(entry.key.decode(), time, invoice, country, [Line(*line) for line in lines])
