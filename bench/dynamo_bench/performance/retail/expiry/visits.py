"""An invoice as a visit to the shop: a cart in a sibling table, and a session of another kind."""

import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from math import inf
from typing import Any, NamedTuple

from dynamo_bench.chaos.lifecycle.load import TRANSIENT
from dynamo_bench.chaos.lifecycle.waiting import Problem, Violation, eventually
from dynamo_bench.harness.logs import Log
from dynamo_bench.harness.retail.dataset import HEADER, Invoice
from dynamo_bench.harness.stores import StoredKey
from dynamo_bench.performance.retail.replay import Line, cart_lines, compare_cart, merge_siblings
from dynamo_client import Database, Field

CARTS, SESSIONS = "siblings", ("lww", "strong", "crdt", "transactional")
"""Each table is named after its kind."""
CLOCK_MARGIN_S = 1.0
"""A read that ends this close to an item's expiry may rightly miss it."""


class Visit(NamedTuple):
    invoice: Invoice
    session_table: str
    ttl_s: int

    @property
    def customer(self) -> str:
        return self.invoice.rows[0][HEADER.index("CustomerID")] or "guest"


def list_keys(visits: Iterable[Visit]) -> set[StoredKey]:
    return {
        (table, visit.invoice.number.encode())
        for visit in visits
        for table in (CARTS, visit.session_table)
    }


class VisitClient:
    """Every request is idempotent, and is repeated after a failure. The methods raise Violation."""

    def __init__(self, db: Database, patience_s: float, log: Log = lambda _: None) -> None:
        """`log` gets each failure."""
        self._db, self._patience_s, self._log = db, patience_s, log
        self._live_until_s: dict[str, float] = {}
        self.counts = Counter(intact_reads=0, late_reads=0, retries=0)

    async def create_tables(self) -> None:
        *rules, transactional = CARTS, *SESSIONS
        for rule in rules:
            await self._db.create_table(rule, conflict_rule=rule, sloppy=False)
        await self._db.transactions.create_table(transactional, expiry=Field("expires", "number"))

    async def write(self, visit: Visit) -> None:
        """Start the session, and fill the cart in two steps."""
        key, lines = visit.invoice.number, [*cart_lines(visit.invoice)]
        self._live_until_s[key] = time.monotonic() + visit.ttl_s - CLOCK_MARGIN_S
        await self._insist(partial(self._put_session, visit))
        for part in filter(None, (lines[:1], lines[1:])):
            add, carts = partial(_add_lines, part), self._open(CARTS)
            await self._insist(partial(carts.update, key, add, ttl=f"{visit.ttl_s}s"))

    async def delete(self, visit: Visit) -> None:
        for table in (CARTS, visit.session_table):
            await self._insist(partial(self._open(table).delete, visit.invoice.number))

    async def verify(self, visit: Visit) -> None:
        """Require the session and exactly the invoice's lines, unless they may have expired."""
        await self._insist(partial(self._compare, visit))

    async def _compare(self, visit: Visit) -> None:
        key = visit.invoice.number
        cart = compare_cart(visit.invoice, (await self._open(CARTS).get(key)).values)
        customers = await self._read_session(visit)
        if cart.exact and customers == [visit.customer]:
            self.counts["intact_reads"] += 1
        elif time.monotonic() > self._live_until_s.get(key, inf):
            self.counts["late_reads"] += 1
        else:
            raise Violation(
                f"invoice {key} has not expired, but its cart has {cart.missing} missing and "
                f"{cart.twice + cart.foreign} extra lines, and its {visit.session_table} session "
                f"of {visit.customer} has {customers}"
            )

    async def _put_session(self, visit: Visit) -> None:
        key, table, ttl = visit.invoice.number, self._open(visit.session_table), f"{visit.ttl_s}s"
        if visit.session_table == "transactional":
            await table.put(key, {"customer": visit.customer, "expires": time.time() + visit.ttl_s})
        elif visit.session_table == "crdt":
            await table.set(key, ttl=ttl).add(visit.customer)
        else:
            await table.put(key, visit.customer, ttl=ttl)

    async def _read_session(self, visit: Visit) -> list[str]:
        key, table = visit.invoice.number, self._open(visit.session_table)
        if visit.session_table == "crdt":
            return [*await table.set(key).get()]
        if not (item := await table.get(key)):
            return []
        return [item["customer"] if visit.session_table == "transactional" else item.value]

    def _open(self, name: str) -> Any:
        if name == "transactional":
            return self._db.transactions.table(name)
        return self._db.strong(name) if name == "strong" else self._db.table(name)

    async def _insist(self, request: Callable[[], Awaitable[object]]) -> None:
        async def attempt() -> Problem:
            try:
                await request()
            except TRANSIENT as error:
                self.counts["retries"] += 1
                self._log(f"a request failed: {type(error).__name__}: {error}")
                return f"a request still fails: {error}"
            return None

        await eventually(attempt, self._patience_s)


def _add_lines(lines: list[Line], siblings: Iterable[list[Line]]) -> list[Line]:
    return [*dict.fromkeys([*merge_siblings(siblings), *lines])]
