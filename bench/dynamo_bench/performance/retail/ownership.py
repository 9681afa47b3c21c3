"""Chooses the tables of `replay` and `retail`, and tells their items from anybody else's.

Both load into scratch tables. Those stay for `--verify-only`, unless the real tables are in use.
"""

from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import typer

from dynamo_bench.harness.retail.accounts import Order, OrderTotals
from dynamo_bench.harness.scratch import CannotCreate, drop_abandoned, find_kept, scratch_table
from dynamo_bench.harness.tables import fetch_template
from dynamo_bench.performance.retail.tables import RetailTables, decode_order
from dynamo_client import AccessDenied, CannotDecode, Database, Table

_NOT_OURS = (AccessDenied, CannotDecode, TypeError, ValueError, LookupError, AttributeError)
"""What reading somebody else's items raises."""


@asynccontextmanager
async def choose_tables(
    db: Database,
    command: str,
    names: Sequence[str],
    *,
    is_unused: Callable[[], Awaitable[bool]],
    in_place: bool,
    verify_only: bool,
) -> AsyncIterator[Sequence[str]]:
    """Yield the tables to use for `names`. Raises CannotMeasure or DynamoError.

    `is_unused` returns whether the real tables hold nothing but this command's items. Only then
    does a user who may not create tables get them without `in_place`.
    """
    purposes, real = [f"{command} {name}" for name in names], ", ".join(names)
    if verify_only:
        kept = [] if in_place else [name for at in purposes if (name := await find_kept(db, at))]
        chosen = kept if len(kept) == len(names) else names
        typer.echo(f"Verifying {', '.join(chosen)}.", err=True)
        yield chosen
        return
    async with AsyncExitStack() as stack:
        copies: list[str] = []
        keeps = not in_place and await is_unused()
        for name, purpose in zip(names, purposes, strict=True):
            await drop_abandoned(db, purpose)  # or --verify-only would find an earlier load
            if in_place:
                continue
            template = await fetch_template(db, name)
            copy = scratch_table(db, template, kept_for=purpose if keeps else "")
            try:
                copies.append((await stack.enter_async_context(copy)).name)
            except CannotCreate as error:
                if not keeps or copies:
                    raise CannotCreate(f"{error}, or pass --in-place to write to {real}") from None
                typer.echo(f"You may not create tables; using the unused {real}.", err=True)
                break
        if copies:
            fate = "kept for --verify-only for a day" if keeps else "dropped afterwards"
            typer.echo(f"Using {', '.join(copies)}, {fate}; --in-place writes to {real}.", err=True)
        yield copies or names


async def holds_only_replays(table: Table) -> bool:
    """Return whether every item is a cart of numbered lines of the invoice in its key."""
    try:
        async for entry in table.scan():
            lines = [line for cart in entry.values for line in cart]
            invoices = {line[1] if type(line[0]) is int else None for line in lines}
            if invoices != {entry.key.decode()}:
                return False
    except _NOT_OURS:
        return False
    return True


async def holds_only_load(
    tables: RetailTables, orders: Iterable[Order], totals: OrderTotals
) -> bool:
    """Return whether loading `orders`, or their first lines, explains everything in the tables."""
    unexplained: set[tuple[Any, ...]] = set()
    try:
        async for entry in tables.orders.scan():
            order = decode_order(entry)
            if order.invoice not in totals.invoices:
                return False
            unexplained.add(_describe_order(order, len(order.lines)))
        async for stock in tables.stock.scan():
            if (code := stock.key.decode()) not in totals.sold:
                return False
            unexplained.add(("stock", code, *stock.value))
        async for cart in tables.carts.scan():
            if (customer := cart.key.decode()) not in totals.carts:
                return False
            unexplained.update(("cart", customer, *line) for line in cart.value.items())
    except _NOT_OURS:
        return False
    sold, counted = Counter[str](), 0
    for order in orders:
        if not unexplained:
            break
        basket = Counter[str]()
        for count, line in enumerate(order.lines, 1):
            counted += 1
            sold[line.code] += line.pieces
            basket[line.code] += line.pieces
            unexplained.discard(_describe_order(order, count))
            unexplained.discard(("stock", line.code, sold[line.code], counted))
            unexplained.discard(("cart", order.customer, line.code, basket[line.code]))
    return not unexplained


def _describe_order(order: Order, lines: int) -> tuple[Any, ...]:
    return "order", *order[:4], lines, order.lines[lines - 1]
