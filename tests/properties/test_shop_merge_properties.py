"""Merge properties of carts and sessions.

The cart model records every change together with the changes that its author had observed.
"""

import asyncio
from collections.abc import Callable
from typing import Any, NamedTuple

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from shop.store import MemoryHandoff, MemoryStore

from dynamo_client.commerce import cart_document
from dynamo_client.commerce.cart_state import EMPTY, CartState, LineEdit, lines, merge_parts
from dynamo_client.commerce.login_records import LoginRecord, encode_login
from dynamo_shop.services.cart.documents import CartTable, build_draft
from dynamo_shop.services.cart.logic import add_item, remove_line, set_quantity
from dynamo_shop.services.session.logic import read_session, touch_session
from dynamo_shop.store.isolation import Isolation

IDS = st.sampled_from([f"r{i}" for i in range(6)])
PRODUCTS = st.sampled_from(["apple", "pear"])
MARKS = st.builds(LineEdit, PRODUCTS, st.integers(1, 9), st.booleans(), st.integers(0, 5))
SITES = 3


@st.composite
def any_cart(draw: st.DrawFn) -> CartState:
    removed = draw(st.dictionaries(IDS, st.integers(0, 9)))
    marks = draw(st.dictionaries(IDS, MARKS))
    return CartState({id: mark for id, mark in marks.items() if id not in removed}, removed)


SESSIONS = st.builds(
    LoginRecord,
    st.sampled_from(["alice", "bob"]),
    st.integers(0, 9),
    st.integers(1, 9),
    st.integers(0, 99),
    st.booleans(),
    fields=st.dictionaries(st.sampled_from("ab"), st.tuples(st.integers(0, 2), st.integers(0, 2))),
)


@given(any_cart(), any_cart(), any_cart())
def test_carts_are_a_semilattice(a: CartState, b: CartState, c: CartState) -> None:
    assert a.merge(b) == b.merge(a)
    assert a.merge(b).merge(c) == a.merge(b.merge(c))
    assert a.merge(a) == a == a.merge(EMPTY)
    assert a.merge(b).merge(a) == a.merge(b)
    assert not set(a.merge(b).edits) & set(a.merge(b).removed)


@given(any_cart(), any_cart())
def test_delta_restores_the_merged_cart(a: CartState, b: CartState) -> None:
    both = a.merge(b)
    assert a.merge(both.delta_since(a)) == both
    assert both.delta_since(both) == EMPTY
    assert lines(both) == lines(b.merge(a))


@given(SESSIONS, SESSIONS, SESSIONS)
def test_sessions_are_a_semilattice(a: LoginRecord, b: LoginRecord, c: LoginRecord) -> None:
    assert a.merge(b) == b.merge(a)
    assert a.merge(b).merge(c) == a.merge(b.merge(c))
    assert a.merge(a) == a


@given(SESSIONS, st.lists(SESSIONS, max_size=4), st.data())
def test_revocation_survives_any_merge(
    session: LoginRecord, others: list[LoginRecord], data: st.DataObject
) -> None:
    order = data.draw(st.permutations([LoginRecord.revoke(session), *others]))
    assert read_session([*map(encode_login, order)]).revoked


@given(SESSIONS, st.integers(0, 99), st.integers(0, 99))
def test_no_touch_is_lost(session: LoginRecord, here_ms: int, there_ms: int) -> None:
    session = session._replace(revoked=False, expires_ms=100)
    here, there = touch_session(session, here_ms), touch_session(session, there_ms)
    both = here.merge(there)
    assert both.expires_ms == max(here.expires_ms, there.expires_ms) >= session.expires_ms


class Change(NamedTuple):
    """A change in the model. Its index is its timestamp."""

    kind: str
    product_id: str
    quantity: int


STEPS = st.lists(
    st.tuples(
        st.sampled_from(["add", "add", "set", "remove", "retry", "sync"]),
        st.integers(0, SITES - 1),
        PRODUCTS,
        st.integers(1, 9),
        st.integers(0, 99),
    ),
    max_size=25,
)


class Sites:
    """Cart replicas as plain values."""

    def __init__(self) -> None:
        self.carts = [EMPTY] * SITES

    def sync(self, site: int, other: int) -> None:
        self.carts[site] = self.carts[site].merge(self.carts[other])

    def change(self, site: int, change: Callable[[CartState], CartState]) -> None:
        self.carts[site] = change(self.carts[site])


class StoredSites:
    """Cart replicas stored as CRDT documents."""

    def __init__(self, runner: asyncio.Runner) -> None:
        self._run = runner.run
        self._tables = [MemoryStore().table("shop_cart") for _ in range(SITES)]

    @property
    def carts(self) -> list[CartState]:
        return [build_draft(self._run(self._read(site)).values).cart for site in range(SITES)]

    def sync(self, site: int, other: int) -> None:
        self._tables[site].sync_from(self._tables[other])

    def change(self, site: int, change: Callable[[CartState], CartState]) -> None:
        self._run(self._update(site, change))

    async def _read(self, site: int) -> Any:
        return await self._table(site).get("ann", timeout_ms=1000)

    async def _update(self, site: int, change: Callable[[CartState], CartState]) -> None:
        table = self._table(site)
        await table.update("ann", lambda parts: build_draft(parts).after(change), timeout_ms=1000)

    def _table(self, site: int) -> CartTable:
        return CartTable(self._tables[site], lambda: 0, Isolation(), MemoryHandoff(), lambda: None)


class History:
    """Drives the replicas and tracks what each has observed."""

    def __init__(self, sites: Sites | StoredSites) -> None:
        self.sites = sites
        self.seen: list[set[int]] = [set() for _ in range(SITES)]
        self.changes: list[Change] = []
        self.superseded: set[int] = set()
        """Changes observed by a removal or a set of their line."""

    def step(self, kind: str, site: int, product_id: str, quantity: int, which: int) -> None:
        if kind == "sync":
            other = which % SITES
            self.sites.sync(site, other)
            self.seen[site] |= self.seen[other]
        elif kind == "retry":
            if self.changes:
                self.deliver(which % len(self.changes), site)
        else:
            self.changes.append(Change(kind, product_id, quantity))
            self.deliver(len(self.changes) - 1, site)

    def deliver(self, number: int, site: int) -> None:
        """Deliver a change, or a retry of it, to a replica."""
        kind, product_id, quantity = self.changes[number]
        last = f"r{number}", number
        if kind == "remove":
            self.sites.change(site, lambda cart: remove_line(cart, product_id, *last))
        else:
            alter = add_item if kind == "add" else set_quantity
            self.sites.change(site, lambda cart: alter(cart, product_id, quantity, *last))
        seen = self.seen[site]
        if number not in seen and kind != "add":
            self.superseded |= {seen_one for seen_one in seen if self.is_of(seen_one, product_id)}
        seen.add(number)

    def is_of(self, number: int, product_id: str) -> bool:
        return self.changes[number].product_id == product_id

    def expected_lines(self) -> list[tuple[str, int]]:
        """Return the lines expected after convergence."""
        found: dict[str, int] = {}
        for product_id in ("apple", "pear"):
            live = [
                (n, change)
                for n, change in enumerate(self.changes)
                if n not in self.superseded and change.product_id == product_id
            ]
            total = sum(change.quantity for _, change in live if change.kind == "add")
            sets = [change.quantity for _, change in live if change.kind == "set"]
            if total + sum(sets[-1:]):
                found[product_id] = total + sum(sets[-1:])
        return sorted(found.items())


@given(STEPS)
def test_nothing_added_is_lost_or_counted_twice(
    steps: list[tuple[str, int, str, int, int]],
) -> None:
    history = History(Sites())
    for step in steps:
        history.step(*step)
    assert lines(merge_parts(history.sites.carts)) == history.expected_lines()


@settings(max_examples=40)
@given(STEPS, st.integers(0, 5))
def test_stored_carts_match_the_model_under_compaction(
    steps: list[tuple[str, int, str, int, int]], parts_max: int
) -> None:
    with asyncio.Runner() as runner, pytest.MonkeyPatch.context() as patch:
        patch.setattr(cart_document, "PARTS_MAX", parts_max)
        history = History(StoredSites(runner))
        for step in steps:
            history.step(*step)
        for site in (*range(SITES), *range(SITES)):
            history.sites.sync(site, (site + 1) % SITES)
        assert [lines(cart) for cart in history.sites.carts] == [history.expected_lines()] * SITES
