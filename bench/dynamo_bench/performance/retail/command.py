"""The `retail` command."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any, NamedTuple

import typer
from rich.console import Console
from rich.text import Text

from dynamo_bench.harness import output
from dynamo_bench.harness.options import LOCAL_SEED, SEEDS_VARIABLE, Json
from dynamo_bench.harness.output import create_console
from dynamo_bench.harness.progress import progress_bar
from dynamo_bench.harness.retail.accounts import ANONYMOUS, Order, OrderTotals, parse_orders
from dynamo_bench.harness.retail.dataset import read_rows
from dynamo_bench.harness.scratch import InPlace, run_interruptibly
from dynamo_bench.performance.retail.ownership import choose_tables, holds_only_load
from dynamo_bench.performance.retail.tables import NAMES, RetailTables
from dynamo_client import connect

TIMEOUT_MS = 30_000
"""Per operation; a bulk load can afford to wait for a busy cluster."""
SHOWN_MAX = 10
"""Differences that are printed; all are counted."""


class RetailResult(NamedTuple):
    file: OrderTotals
    differences: list[str]
    month: list[Order]
    seconds: dict[str, float]
    """How long each step took."""


def retail(
    file: Annotated[Path, typer.Argument(exists=True, dir_okay=False, help="Retail CSV or XLSX.")],
    seeds: Annotated[
        str,
        typer.Option(
            envvar=SEEDS_VARIABLE,
            metavar="HOST:PORT[,…]",
            help="Nodes with the tables of docs/internals/retail.yml.",
        ),
    ] = LOCAL_SEED,
    lines: Annotated[int | None, typer.Option(min=1, help="Read at most this many lines.")] = None,
    customer: Annotated[str, typer.Option(help="Customer whose orders to show.")] = "13047",
    month: Annotated[str, typer.Option(metavar="YYYY-MM", help="Month to show.")] = "2010-12",
    verify_only: Annotated[
        bool, typer.Option("--verify-only", help="Verify an earlier load without writing.")
    ] = False,
    as_json: Json = False,
    in_place: InPlace = False,
) -> None:
    """Load invoices as orders, stock and carts, and verify all totals.

    It writes to scratch tables, which are kept for a day so that --verify-only can check them. They
    are not kept if the real tables hold other items. With --in-place, run the command again to
    resume after an interruption.
    """
    totals = OrderTotals(
        parse_orders(read_rows(file, lines))
    )  # validates the file before any write

    async def load(tables: RetailTables) -> RetailResult:
        seconds: dict[str, float] = {}
        if not verify_only:
            with _step("orders and stock", totals.lines, seconds) as report:
                await tables.load(parse_orders(read_rows(file, lines)), report)
            with _step("carts", len(totals.carts), seconds) as report:
                await tables.fill_carts(totals, report)
        with _step("reading all back", 1, seconds):
            differences = list(totals.differences(await tables.read_totals()))
        return RetailResult(totals, differences, await tables.query_month(customer, month), seconds)

    async def run() -> RetailResult:
        async with connect(seeds, timeout_ms=TIMEOUT_MS) as db:
            orders = parse_orders(read_rows(file, lines))
            async with choose_tables(
                db,
                "retail",
                NAMES,
                is_unused=lambda: holds_only_load(RetailTables(db), orders, totals),
                in_place=in_place,
                verify_only=verify_only,
            ) as names:
                return await load(RetailTables(db, names))

    result = run_interruptibly(run())
    if as_json:
        output.print_json(_as_json(result))
    else:
        _show(create_console(), result)
    raise typer.Exit(1 if result.differences else 0)


@contextmanager
def _step(title: str, total: int, seconds: dict[str, float]) -> Iterator[Callable[[int], None]]:
    """Show a progress bar and record the step's duration in `seconds`."""
    began = time.perf_counter()
    with progress_bar(title) as progress:
        yield lambda done: progress(done / total) if progress else None
    seconds[title] = round(time.perf_counter() - began, 1)


def _show(out: Console, result: RetailResult) -> None:
    facts, differences = _as_json(result), result.differences
    out.print(
        f"{facts['lines']:,} lines in {facts['invoices']:,} invoices, of which "
        f"{facts['cancelled_invoices']:,} cancelled; {facts['customers']:,} customers, "
        f"{facts['stock_codes']:,} stock codes"
    )
    for kind, count in result.file.odd.most_common():
        out.print(f"{count:>9,} {kind}")
    for order in result.month:
        heading = f"{order.time}  {order.invoice:<7}  customer {order.customer}"
        out.print(f"{heading}  {len(order.lines):>4} lines  {order.total:>10,}")
    for difference in differences[:SHOWN_MAX]:
        out.print(difference, soft_wrap=True, markup=False)
    style = "bold red" if differences else "green"
    out.print(
        f"{facts['total']} in all;",
        Text(f"{len(differences)} differences", style),
        "between the file and the store",
    )
    timings = ", ".join(f"{title} {seconds} s" for title, seconds in result.seconds.items())
    out.print(timings, style="dim", soft_wrap=True)


def _as_json(result: RetailResult) -> dict[str, Any]:
    totals = result.file
    return {
        "lines": totals.lines,
        "invoices": len(totals.invoices),
        "cancelled_invoices": sum(number.startswith("C") for number in totals.invoices),
        "customers": len(totals.totals.keys() - {ANONYMOUS}),
        "stock_codes": len(totals.sold),
        "carts": len(totals.carts),
        "total": str(sum(totals.totals.values())),
        "odd_lines": dict(totals.odd),
        "differences": result.differences[:SHOWN_MAX],
        "exact": not result.differences,
        "seconds": result.seconds,
    }
