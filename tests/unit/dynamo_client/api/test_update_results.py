"""What an update function returns, and which transactions a token stands for."""

import logging
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import partial
from typing import Any

import pytest

import dynamo_client
from dynamo_client import sync
from dynamo_client.sync import DELETE, JSON, Action, InvalidRequest, TokenMismatch
from dynamo_node import ThreadedCluster

pytestmark = pytest.mark.slow

OPEN = {
    "siblings": lambda db: db.table("cart"),
    "merged": lambda db: db.table("cart", merge=lambda values: values[0]),
    "lww": lambda db: db.table("session"),
    "strong": lambda db: db.strong("ledger"),
    "transactional": lambda db: db.transactions.table("orders"),
    "transactional JSON": lambda db: db.transactions.table("orders", JSON),
}
STATE = "paid"


@pytest.fixture(scope="module")
def seeds() -> Iterator[str]:
    with ThreadedCluster(1) as cluster:
        with sync.connect(cluster.seeds, timeout_ms=20_000) as db:
            db.transactions.create_table("orders")
        yield cluster.seeds


@pytest.fixture(scope="module")
def db(seeds: str) -> Iterator[sync.Database]:
    with sync.connect(seeds, timeout_ms=20_000) as db:
        yield db


@pytest.fixture
def key(request: pytest.FixtureRequest) -> str:
    return str(request.node.name)


def read(table: Any, key: str) -> Any:
    found = table.get(key)
    return found if "Transactional" in type(table).__name__ else found.get(None)


@pytest.mark.parametrize("kind", OPEN)
def test_a_forgotten_return_destroys_nothing(db: sync.Database, kind: str, key: str) -> None:
    table = OPEN[kind](db)
    table.put(key, {"balance": 100})
    with pytest.raises(InvalidRequest, match="returned None"):
        table.update(key, lambda value: value.clear())
    assert read(table, key) == {"balance": 100}


@pytest.mark.parametrize("kind", ["siblings", "strong", "transactional"])
async def test_an_async_function_must_return_too(seeds: str, kind: str, key: str) -> None:
    async def forget(_: Any) -> None:
        pass

    async with dynamo_client.connect(seeds, timeout_ms=20_000) as db:
        table = OPEN[kind](db)
        await table.put(key, 1)
        with pytest.raises(InvalidRequest, match="returned None"):
            await table.update(key, forget)


def test_a_forgotten_return_cancels_a_transaction(db: sync.Database, key: str) -> None:
    orders = db.transactions.table("orders")
    orders.put(key, 1)
    actions = [Action(orders, key, lambda _: None), Action(orders, f"{key}2", lambda _: 2)]
    with pytest.raises(sync.TransactionCancelled) as cancelled:
        db.transactions.write(actions)
    assert isinstance(cancelled.value.reasons[0], InvalidRequest)
    assert orders.batch_get([key, f"{key}2"]) == [1, None]


@pytest.mark.parametrize("kind", OPEN)
def test_delete_removes_the_item(db: sync.Database, kind: str, key: str) -> None:
    table = OPEN[kind](db)
    table.put(key, 1)
    for _ in range(2):
        result = table.update(key, lambda _: DELETE)
        assert result.new is None if "transactional" in kind else not result.found
        assert key not in table
    table.update(key, lambda _: 2)
    assert read(table, key) == 2


@pytest.mark.parametrize("kind", ["merged", "strong"])
def test_none_may_replace_none(db: sync.Database, kind: str, key: str) -> None:
    table = OPEN[kind](db)
    table.put(key, None)
    assert table.update(key, lambda value: value).values == [None]


def set_field(state: str, _: Any) -> Any:
    return {"state": state}


def build_order(depth: int = 1) -> Any:
    return build_order(depth - 1) if depth else {"state": STATE}


class Request:
    state = "paid"


BUILD = {
    "closure": lambda state: lambda _: {"state": state},
    "default": lambda state: lambda _, order={"state": state}: order,
    "partial": lambda state: partial(set_field, state),
    "code": {"paid": lambda _: {"state": "paid"}, "shipped": lambda _: {"state": "shipped"}}.get,
    "global": lambda _state: lambda _: {"state": STATE},
    "helper": lambda _state: lambda _: build_order(),
    "class": lambda _state: lambda _: {"state": Request.state},
}


@pytest.mark.parametrize("way", BUILD)
def test_a_token_stands_for_one_request(
    db: sync.Database, way: str, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    orders = db.transactions.table("orders")

    def write(state: str, item: str = key) -> Any:
        monkeypatch.setitem(globals(), "STATE", state)
        monkeypatch.setattr(Request, "state", state)
        return db.transactions.write([Action(orders, item, BUILD[way](state))], token=key)

    assert write("paid") is not None
    assert write("paid") is None
    with pytest.raises(TokenMismatch):
        write("shipped")
    assert orders.get(key) == {"state": "paid"}


def test_a_function_may_log_and_read_the_clock(db: sync.Database, key: str) -> None:
    log = logging.getLogger(key)

    def pay(_: Any) -> Any:
        log.debug("paying")
        return {"paid": datetime.now(UTC).isoformat()}

    actions = [Action(db.transactions.table("orders"), key, pay)]
    assert db.transactions.write(actions, token=key) is not None
    assert db.transactions.write(actions, token=key) is None


def test_a_function_of_an_opaque_object_needs_a_fingerprint(db: sync.Database, key: str) -> None:
    class Order:
        state = "paid"

    order = Order()
    actions = [Action(db.transactions.table("orders"), key, lambda _: order.state)]
    with pytest.raises(InvalidRequest, match="fingerprint="):
        db.transactions.write(actions, token=key)
    assert db.transactions.write(actions, token=key, fingerprint=b"paid") is not None
