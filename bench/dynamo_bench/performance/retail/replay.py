"""Replays invoices as carts and verifies that no line is lost or duplicated.

Invoices run concurrently; within one, each numbered line is appended by its own `update`. After an
unknown outcome, the line is resent only once the cluster confirms that it was not applied. Finally
every cart is compared with the file.
"""

import asyncio
import time
from array import array
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from rich.console import Console
from rich.text import Text

from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.measure import LatencyStats, Progress, compute_stats
from dynamo_bench.harness.ports import Database, Table
from dynamo_bench.harness.retail.dataset import Invoice
from dynamo_client import OutcomeUnknown, Unavailable

Line = tuple[int | str, ...]
"""A cart's entry: the line's number within its invoice, then the fields of its row."""


RETRY_TIMEOUT_S = 120.0
"""How long one line is retried."""

PAUSE_S = 0.05


class TableNotEmpty(Exception):
    """A cart exists before its first line: the table holds an earlier replay."""


class ReplayTimeout(Exception):
    """The cluster stayed unavailable, or an outcome stayed unknown, past the retry timeout."""


class CartComparison(NamedTuple):
    carts: int
    lines: int
    missing: int
    """Lines of the file that no cart holds."""
    twice: int
    """Extra copies of lines."""
    foreign: int
    """Lines that do not belong to the cart's invoice."""
    siblings: int
    """Carts with more than one value; they are compared merged."""

    @property
    def exact(self) -> bool:
        return not (self.missing or self.twice or self.foreign)


class Replayer:
    def __init__(
        self,
        database: Database,
        table: Table,
        *,
        in_flight: int = 64,
        retry_timeout_s: float = RETRY_TIMEOUT_S,
        pause_s: float = PAUSE_S,
    ) -> None:
        self._database = database
        self._table = table
        self._in_flight = in_flight
        self._retry_timeout_s = retry_timeout_s
        self._pause_s = pause_s
        self._latencies = array("d")
        self._errors: Counter[str] = Counter()

    async def write(
        self, invoices: Sequence[Invoice], progress: Progress | None = None
    ) -> LatencyStats:
        """Write all lines. Raises TableNotEmpty or ReplayTimeout."""
        total = sum(len(invoice.rows) for invoice in invoices)
        began = time.perf_counter()

        async def write_one(invoice: Invoice) -> None:
            await self._write_invoice(invoice)
            if progress:
                progress(len(self._latencies) / total)

        await for_each(invoices, write_one, in_flight=self._in_flight)
        return compute_stats(self._latencies, time.perf_counter() - began, self._errors)

    async def write_share(self, invoices: Sequence[Invoice], share: slice) -> None:
        """Append these lines of each invoice at once; others add the rest. Raises ReplayTimeout."""

        async def write_one(invoice: Invoice) -> None:
            if lines := [*cart_lines(invoice)][share]:
                await self._add(invoice.number, *lines)

        await for_each(invoices, write_one, in_flight=self._in_flight)

    async def compare(
        self, invoices: Sequence[Invoice], progress: Progress | None = None
    ) -> CartComparison:
        """Read all carts and compare them with the invoices."""
        findings = [CartComparison(0, 0, 0, 0, 0, 0)]

        async def compare_one(invoice: Invoice) -> None:
            item = await self._retry(lambda: self._table.get(invoice.number))
            findings.append(compare_cart(invoice, item.values))
            if progress:
                progress(len(findings) / len(invoices))

        await for_each(invoices, compare_one, in_flight=self._in_flight)
        return CartComparison(*map(sum, zip(*findings, strict=True)))

    async def _write_invoice(self, invoice: Invoice) -> None:
        item = await self._retry(lambda: self._table.get(invoice.number))
        if item.found:
            raise TableNotEmpty(
                f"cart {invoice.number} already exists; use an empty table or --verify-only"
            )
        for line in cart_lines(invoice):
            started = time.perf_counter()
            await self._add(invoice.number, line)
            self._latencies.append(time.perf_counter() - started)

    async def _add(self, key: str, *lines: Line) -> None:
        """Append the lines exactly once."""

        def append(values: Sequence[list[Line]]) -> list[Line]:
            return [*merge_siblings(values), *lines]

        async def attempt() -> None:
            try:
                await self._table.update(key, append)
            except OutcomeUnknown as error:
                if not await self._was_applied(error):
                    raise
                self._errors[error.kind] += 1

        await self._retry(attempt)

    async def _was_applied(self, error: OutcomeUnknown) -> bool:
        """Query the write's outcome until it is known."""

        async def query() -> str:
            outcome = await self._database.outcome(error.operation_id)
            if outcome == "unknown":
                raise error
            return outcome

        return await self._retry(query) == "applied"

    async def _retry[T](self, attempt: Callable[[], Awaitable[T]]) -> T:
        deadline = time.monotonic() + self._retry_timeout_s
        while True:
            try:
                return await attempt()
            except Unavailable as error:
                self._errors[error.kind] += 1
                if time.monotonic() > deadline:
                    raise ReplayTimeout(
                        f"no success within {self._retry_timeout_s} s: {error}"
                    ) from error
            await asyncio.sleep(self._pause_s)


def cart_lines(invoice: Invoice) -> Iterator[Line]:
    for number, row in enumerate(invoice.rows, 1):
        yield (number, *row)


def merge_siblings(values: Iterable[Iterable[Sequence[Any]]]) -> list[Line]:
    """Merge siblings by multiset union.

    Lines that siblings share are not doubled, but a real duplicate stays visible.
    """
    carts = [[tuple(line) for line in cart] for cart in values]
    if len(carts) < 2:
        return carts[0] if carts else []
    union: Counter[Line] = Counter()
    for cart in carts:
        union |= Counter(cart)
    return sorted(union.elements(), key=lambda line: int(line[0]))


def compare_cart(invoice: Invoice, values: Sequence[Iterable[Sequence[Any]]]) -> CartComparison:
    expected = Counter(cart_lines(invoice))
    actual = Counter(merge_siblings(values))
    return CartComparison(
        carts=1,
        lines=expected.total(),
        missing=(expected - actual).total(),
        twice=sum(count - 1 for line, count in actual.items() if line in expected),
        foreign=sum(count for line, count in actual.items() if line not in expected),
        siblings=int(len(values) > 1),
    )


def show_comparison(out: Console, comparison: CartComparison) -> None:
    style = "green" if comparison.exact else "bold red"
    faults = f"{comparison.missing} missing, {comparison.twice} twice, {comparison.foreign} foreign"
    out.print(
        f"{comparison.carts:,} carts, {comparison.lines:,} lines read back:",
        Text(f"{faults},", style),
        f"{comparison.siblings} carts with siblings",
        soft_wrap=True,
    )
