"""The calls on one item, and what its callers may expect once they are acknowledged.

An item has one call at a time. The expectations restate the manual, and use none of the store's
code. Each method raises Violation, or the DynamoError of a call that failed.
"""

from itertools import count
from typing import NamedTuple

from dynamo.config import TableConfig
from dynamo.testing.cluster.store import Violation
from dynamo_client import KEEP, Database
from scenarios.availability_simulation.outages import unite
from scenarios.call_results import drain

LONG_TTL_S = 7200


class Caller(NamedTuple):
    db: Database
    has_quorum: bool
    """Whether it reaches an owner that is linked to another, so that no read need be partial."""


class Login:
    """A session in an `lww` table. Every write is on W owners, so any R owners know of it."""

    CALLS = ("end", "get", "batch", "query", *2 * ("note", "get_at_r", "get_and_touch", "touch"))

    def __init__(self, table: TableConfig, key: str) -> None:
        self.table = table
        self.key = key
        self.is_ended = False
        self._may_be_ended = False
        self._notes: set[int] = set()
        self._numbers = count()

    async def create(self, db: Database, short_ttl_s: float) -> None:
        await db.table(self.table.name, strict=True).put(self.key, [], w=3, ttl=LONG_TTL_S)

    async def end(self, caller: Caller) -> None:
        """The shipped table must not need `strict`."""
        self._may_be_ended = True
        await caller.db.table(self.table.name, strict=self.table.name != "session").delete(self.key)
        self.is_ended = True

    async def note(self, caller: Caller) -> None:
        number = next(self._numbers)
        table = caller.db.table(self.table.name)
        if await table.update(self.key, lambda found: [*found[0], number] if found else KEEP):
            self._notes.add(number)

    async def get(self, caller: Caller) -> bool:
        item = await caller.db.table(self.table.name).get(self.key)
        return self._judge(caller, is_found=item.found, is_partial=item.partial)

    async def get_at_r(self, caller: Caller) -> None:
        item = await caller.db.table(self.table.name).get(self.key, r=2)
        self._check_found(is_found=item.found)

    async def get_and_touch(self, caller: Caller) -> bool:
        item = await caller.db.table(self.table.name).get_and_touch(self.key, ttl=LONG_TTL_S)
        return self._judge(caller, is_found=item.found, is_partial=item.partial)

    async def touch(self, caller: Caller) -> None:
        is_found = await caller.db.table(self.table.name).touch(self.key, ttl=LONG_TTL_S)
        if caller.has_quorum or not is_found:
            self._check_found(is_found=is_found)

    async def batch(self, caller: Caller) -> bool:
        (item,) = await caller.db.table(self.table.name).batch_get([self.key])
        if isinstance(item, Exception):
            raise item
        return self._judge(caller, is_found=item.found, is_partial=item.partial)

    async def query(self, caller: Caller) -> bool:
        entries = caller.db.table(self.table.name).query(self.key)
        is_found = bool(await drain(entries))
        return self._judge(caller, is_found=is_found, is_partial=entries.partial)

    async def check(self, db: Database) -> None:
        item = await db.table(self.table.name, strict=True).get(self.key, r=3)
        self._check_found(is_found=item.found)
        if item and (lost := self._notes.difference(item.value)):
            raise Violation(f"has lost the updates {sorted(lost)}")

    def _judge(self, caller: Caller, *, is_found: bool, is_partial: bool) -> bool:
        """Return `is_partial`."""
        if is_partial and (caller.has_quorum or self.table.name == "session"):
            raise Violation("is partial, although that is not the last resort")
        if not is_partial:
            self._check_found(is_found=is_found)
        return is_partial

    def _check_found(self, *, is_found: bool) -> None:
        if is_found and self.is_ended:
            raise Violation("finds a session after its sign-out")
        if not is_found and not self._may_be_ended:
            raise Violation("misses a live session")


class Cart:
    """Products as siblings or in a CRDT set. Product 0 expires within the fault, unless touched."""

    CALLS = ("add", "add", "remove", "get_and_touch", "touch")

    def __init__(self, table: TableConfig, key: str) -> None:
        self.table = table
        self.key = key
        self._kept: set[int] = set()
        """The products that were added or touched, and that no removal was shown."""
        self._removed: set[int] = set()
        self._last = 0

    async def create(self, db: Database, short_ttl_s: float) -> None:
        table = db.table(self.table.name, strict=True)
        if self.table.conflict_rule == "crdt":
            await table.set(self.key, w=3, ttl=short_ttl_s).add(0)
        else:
            await table.put(self.key, [0], w=3, ttl=short_ttl_s)

    async def add(self, caller: Caller) -> None:
        self._last = product = self._last + 1
        table = caller.db.table(self.table.name)
        if self.table.conflict_rule == "crdt":
            await table.set(self.key, ttl=LONG_TTL_S).add(product)
        else:
            await table.update(self.key, lambda carts: [*unite(carts), product], ttl=LONG_TTL_S)
        self._kept.add(product)

    async def remove(self, caller: Caller) -> None:
        table = caller.db.table(self.table.name)
        item = await table.get(self.key)
        self._removed.update(unite(item.values))
        await table.delete(self.key, item.context)

    async def get_and_touch(self, caller: Caller) -> bool:
        item = await caller.db.table(self.table.name).get_and_touch(self.key, ttl=LONG_TTL_S)
        self._kept.update(unite(item.values))
        return item.partial

    async def touch(self, caller: Caller) -> None:
        is_found = await caller.db.table(self.table.name).touch(self.key, ttl=LONG_TTL_S)
        if is_found and not self._last:
            self._kept.add(0)
        if not is_found and not caller.has_quorum:
            raise Violation("reports a miss that no quorum has confirmed")

    async def check(self, db: Database) -> None:
        item = await db.table(self.table.name, strict=True).get(self.key, r=3)
        if lost := self._kept.difference(self._removed, unite(item.values)):
            raise Violation(f"has lost the products {sorted(lost)}")
