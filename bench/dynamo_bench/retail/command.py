"""`dynamo-bench retail`: real invoices as tables, and the proof that the store has them all."""

import json
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any, NamedTuple

import typer
import uvloop
from rich.console import Console
from rich.text import Text

from dynamo_bench.harness.progress import progress_bar
from dynamo_bench.reports.terminal import console
from dynamo_bench.retail.accounts import NOBODY, Books, Order, orders
from dynamo_bench.retail.dataset import read_rows
from dynamo_bench.retail.tables import RetailTables
from dynamo_client import connect

TIMEOUT_MS = 30_000
"""Of each operation: a load may wait for a busy cluster where a customer would not."""
SHOWN_MAX = 10
"""Differences that are printed; all are counted."""


class Findings(NamedTuple):
    """What a run did and found."""

    file: Books
    differences: list[str]
    month: list[Order]
    seconds: dict[str, float]
    """How long each step took."""


def retail(
    file: Annotated[Path, typer.Argument(exists=True, dir_okay=False, help="Retail CSV or XLSX.")],
    seeds: Annotated[
        str,
        typer.Option(
            metavar="HOST:PORT[,…]", help="Nodes with the tables of docs/guide/retail.yml."
        ),
    ] = "127.0.0.1:7400",
    lines: Annotated[int | None, typer.Option(min=1, help="Only that many lines.")] = None,
    customer: Annotated[str, typer.Option(help="Whose orders are shown.")] = "13047",
    month: Annotated[str, typer.Option(metavar="YYYY-MM", help="Of which month.")] = "2010-12",
    verify_only: Annotated[
        bool, typer.Option("--verify-only", help="Compare what an earlier run has loaded.")
    ] = False,
    as_json: Annotated[
        bool, typer.Option("--json", help="One JSON object on stdout, nothing else.")
    ] = False,
) -> None:
    """Load invoice lines as orders, stock and carts, and compare all totals with the file.

    Done again it changes nothing, or goes on where it was stopped.
    """
    books = Books(orders(read_rows(file, lines)))  # refuses a wrong file before it writes

    async def run() -> Findings:
        seconds: dict[str, float] = {}
        async with connect(seeds, timeout_ms=TIMEOUT_MS) as database:
            tables = RetailTables(database)
            if not verify_only:
                with _step("orders and stock", books.lines, seconds) as report:
                    await tables.load(orders(read_rows(file, lines)), report)
                with _step("carts", len(books.carts), seconds) as report:
                    await tables.fill_carts(books, report)
            with _step("reading all back", 1, seconds):
                differences = list(books.differences(await tables.books()))
            return Findings(books, differences, await tables.of_month(customer, month), seconds)

    findings = uvloop.run(run())
    if as_json:
        typer.echo(json.dumps(_as_json(findings)))
    else:
        _show(console(), findings)
    raise typer.Exit(1 if findings.differences else 0)


@contextmanager
def _step(title: str, total: int, seconds: dict[str, float]) -> Iterator[Callable[[int], None]]:
    """Show how many of `total` are done, and note how long all took."""
    began = time.perf_counter()
    with progress_bar(title) as progress:
        yield lambda done: progress(done / total) if progress else None
    seconds[title] = round(time.perf_counter() - began, 1)


def _show(out: Console, findings: Findings) -> None:
    facts, differences = _as_json(findings), findings.differences
    out.print(
        f"{facts['lines']:,} lines in {facts['invoices']:,} invoices, of which "
        f"{facts['cancelled_invoices']:,} cancelled; {facts['customers']:,} customers, "
        f"{facts['stock_codes']:,} stock codes"
    )
    for kind, count in findings.file.odd.most_common():
        out.print(f"{count:>9,} {kind}")
    for order in findings.month:
        of = f"{order.time}  {order.invoice:<7}  customer {order.customer}"
        out.print(f"{of}  {len(order.lines):>4} lines  {order.total:>10,}")
    for difference in differences[:SHOWN_MAX]:
        out.print(difference, soft_wrap=True, markup=False)
    style = "bold red" if differences else "green"
    out.print(
        f"{facts['total']} in all;",
        Text(f"{len(differences)} differences", style),
        "between the file and the store",
    )
    took = ", ".join(f"{title} {seconds} s" for title, seconds in findings.seconds.items())
    out.print(took, style="dim", soft_wrap=True)


def _as_json(findings: Findings) -> dict[str, Any]:
    """The shape that scripts rely on."""
    books = findings.file
    return {
        "lines": books.lines,
        "invoices": len(books.invoices),
        "cancelled_invoices": sum(number.startswith("C") for number in books.invoices),
        "customers": len(books.totals.keys() - {NOBODY}),
        "stock_codes": len(books.sold),
        "carts": len(books.carts),
        "total": str(sum(books.totals.values())),
        "odd_lines": dict(books.odd),
        "differences": findings.differences[:SHOWN_MAX],
        "exact": not findings.differences,
        "seconds": findings.seconds,
    }
