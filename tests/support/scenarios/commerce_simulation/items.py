"""The calls on one cart, user or product, and what must hold afterwards.

Each method raises Violation, or the DynamoError of a call that failed. `check` runs after healing.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from random import Random
from typing import NamedTuple

from dynamo.testing.cluster.store import Violation
from dynamo_client import RAW, Cart, Database, Unavailable
from scenarios.call_results import drain

CATEGORIES = ("tea", "pots", "cups")


class Caller(NamedTuple):
    db: Database
    has_two_nodes: bool
    """Whether it certainly reaches two nodes that are linked to each other."""
    has_owner: Callable[[str, str], bool]
    """Whether it reaches an owner of a table's key."""
    pass_ms: Callable[[float], Awaitable[None]]


@contextmanager
def must_succeed(is_promised: bool):
    try:
        yield
    except Unavailable as error:
        if is_promised:
            raise Violation(f"is unavailable: {error}") from None
        raise


class Shopper:
    """A guest's cart, and later that of the account. Each product is changed from one old view."""

    CALLS = ("add", "add", "add", "look", "look", "change", "change", "clear", "repeat", "merge")

    def __init__(self, key: str, rng: Random) -> None:
        self.key = key
        self._rng = rng
        self._id = f"guest {key}"
        self._expected = Counter[str]()
        self._changed: set[str] = set()
        self._views: list[Cart] = []
        self._done: list[Callable] = []
        self._failed: list[Callable] = []
        self._numbers = count()

    async def prepare(self, caller: Caller) -> None:
        for call in (self.add, self.add, self.look):
            await call(caller)

    async def add(self, caller: Caller) -> None:
        number = next(self._numbers)
        product = f"product {self._rng.randint(0, number)}"
        quantity = self._rng.randint(1, 5)
        self._expected[product] += quantity
        with must_succeed(caller.has_two_nodes):
            await self._send(caller, "add", self._id, product, quantity, request_id=str(number))

    async def look(self, caller: Caller) -> None:
        with must_succeed(caller.has_two_nodes):
            self._views.append(await caller.db.carts().get(self._id))

    async def change(self, caller: Caller) -> None:
        shown = [(view, product) for view in self._views for product in view.lines]
        if choices := [each for each in shown if each[1] not in self._changed]:
            view, product = self._rng.choice(choices)
            quantity = self._rng.choice((0, self._rng.randint(0, view.lines[product] + 2)))
            self._changed.add(product)
            self._expected[product] += quantity - view.lines[product]
            await self._send(caller, "set_quantity", self._id, product, quantity, seen=view.view)

    async def clear(self, caller: Caller) -> None:
        if choices := [view for view in self._views if self._changed.isdisjoint(view.lines)]:
            view = self._rng.choice(choices)
            self._changed.update(view.lines)
            self._expected.subtract(view.lines)
            await self._send(caller, "clear", self._id, seen=view)

    async def repeat(self, caller: Caller) -> None:
        await self._rng.choice(self._done)(caller.db)

    async def merge(self, caller: Caller) -> None:
        """A change whose outcome is unknown would be concurrent with the merge."""
        if self._id != self.key and not self._failed:
            self._id = self.key
            self._views.clear()
            await caller.db.carts().merge(f"guest {self.key}", into=self.key)

    async def check(self, db: Database) -> None:
        for call in self._failed:
            await call(db)
        cart = await db.carts().merge(f"guest {self.key}", into=self.key)
        if (found := Counter(cart.lines)) != self._expected:
            extra, lost = found - self._expected, self._expected - found
            raise Violation(f"has too many units: {extra}" if extra else f"has lost units: {lost}")

    async def _send(self, caller: Caller, method: str, *args, **options) -> None:
        def call(db: Database):
            return getattr(db.carts(), method)(*args, **options)

        self._failed.append(call)
        await call(caller.db)
        self._done.append(self._failed.pop())


class User:
    """One user's logins."""

    CALLS = ("start", "find", "find", "browse", "update", "end", "end_beside_update", "end_all")

    def __init__(self, key: str, rng: Random) -> None:
        self.key = key
        self._rng = rng
        self._fields: dict[str, set[str]] = {}
        """By token."""
        self._ended: set[str] = set()
        self._may_be_ended: set[str] = set()
        self._has_ended_all = False
        self._numbers = count()

    async def prepare(self, caller: Caller) -> None:
        await self.start(caller)
        await self.start(caller)

    async def start(self, caller: Caller) -> None:
        with must_succeed(caller.has_two_nodes):
            token = await caller.db.logins().start(self.key)
        self._fields[token] = set()
        if self._has_ended_all:  # it may have missed an `end_all` of the last seconds
            self._may_be_ended.add(token)

    async def find(self, caller: Caller) -> None:
        token = self._choose()
        self._judge(token, await caller.db.logins().find(token))

    async def browse(self, caller: Caller) -> None:
        token = self._choose()
        login = await caller.db.logins().find(token, allow_unverified=True)
        self._judge(token, login if login and login.verified else None)

    async def update(self, caller: Caller, token: str = "") -> None:
        token = token or self._choose()
        field = f"field {next(self._numbers)}"
        was_ended = token in self._ended
        login = await caller.db.logins().update(token, **{field: 1})
        if was_ended:
            self._judge(token, login)
        if login:
            self._fields[token].add(field)

    async def end(self, caller: Caller, token: str = "") -> None:
        token = token or self._choose()
        self._may_be_ended.add(token)
        await caller.db.logins().end(token)
        self._ended.add(token)

    async def end_beside_update(self, caller: Caller) -> None:
        token = self._choose()

        async def run(call) -> None:
            await caller.pass_ms(self._rng.uniform(0, 4))
            with suppress(Unavailable):
                await call(caller, token)

        await asyncio.gather(run(self.update), run(self.end))

    async def end_all(self, caller: Caller) -> None:
        self._has_ended_all = True
        self._may_be_ended.update(self._fields)
        await caller.db.logins().end_all(self.key)
        self._ended.update(self._fields)

    async def check(self, db: Database) -> None:
        for token, fields in self._fields.items():
            login = await db.logins().find(token)
            self._judge(token, login)
            if login is None and token not in self._may_be_ended:
                raise Violation("has lost a login")
            if login and not fields <= login.data.keys():
                raise Violation("has lost an update")

    def list_tokens(self) -> list[str]:
        return [*self._fields]

    def _choose(self) -> str:
        return self._rng.choice(self.list_tokens())

    def _judge(self, token: str, login: object) -> None:
        if login and token in self._ended:
            raise Violation("accepts a token after its end")


async def check_tokens(db: Database, tokens: list[str]) -> None:
    entries = await drain(db.table("logins", RAW).scan())
    stored = b"".join(entry.key + b"".join(entry.values) for entry in entries)
    if any(token.encode() in stored for token in tokens):
        raise Violation("a token is stored")


class Product:
    """A product that moves between categories."""

    CALLS = ("put", "put", "put_twice", "get", "list", "list", "delete")

    def __init__(self, key: str, rng: Random) -> None:
        self.key = key
        self._rng = rng
        self._must_exist = False

    async def prepare(self, caller: Caller) -> None:
        await self.put(caller)

    async def put(self, caller: Caller) -> None:
        await open_catalog(caller.db).put(self.key, {"category": self._rng.choice(CATEGORIES)})
        self._must_exist = True

    async def put_twice(self, caller: Caller) -> None:
        async def put() -> None:
            await caller.pass_ms(self._rng.uniform(0, 10))
            with suppress(Unavailable):
                await self.put(caller)

        await asyncio.gather(put(), put())

    async def delete(self, caller: Caller) -> None:
        self._must_exist = False
        await open_catalog(caller.db).delete(self.key)
        await caller.pass_ms(1000)  # clocks order the writes of different clients

    async def get(self, caller: Caller) -> bool:
        with must_succeed(caller.has_two_nodes and caller.has_owner("products", self.key)):
            return (await open_catalog(caller.db).get(self.key)).partial

    async def list(self, caller: Caller) -> bool:
        category = self._rng.choice(CATEGORIES)
        has_owner = caller.has_owner("products-listings", f"category={category}")
        with must_succeed(caller.has_two_nodes and has_owner):
            page = await open_catalog(caller.db).list(category=category, limit=500)
        if any(product["category"] != category for product in page.products.values()):
            raise Violation("lists a product that does not match")
        return page.partial

    async def check(self, db: Database) -> None:
        catalog = open_catalog(db)
        item = await catalog.get(self.key)
        if self._must_exist and not item:
            raise Violation("has lost a product")
        if item and self.key not in (await catalog.list(limit=500, **item.value)).products:
            raise Violation("is missing from its listing")


open_catalog = partial(Database.catalog, list_by=["category"])
