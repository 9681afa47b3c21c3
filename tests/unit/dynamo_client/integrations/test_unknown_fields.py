"""An old version of a program updates the values that a newer one wrote with more fields."""

import copy
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Any, TypedDict
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest

from dynamo_client import MSGPACK, CannotEncode, connect, sync, typed
from dynamo_node import ThreadedCluster

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::dynamo_client.LossyValue")]


@dataclass
class Line:
    sku: str
    count: int = 1


@dataclass
class Order:
    state: str
    lines: list[Line] = field(default_factory=list)


class LineStruct(msgspec.Struct):
    sku: str
    count: int = 1


class OrderStruct(msgspec.Struct):
    state: str
    rows: list[LineStruct] = msgspec.field(name="lines")


class LineModel(pydantic.BaseModel):
    sku: str
    count: int = 1


class OrderModel(pydantic.BaseModel):
    state: str
    lines: list[LineModel]


TEA = {"sku": "tea", "count": 1, "gift": "for Ann"}
JAM = {"sku": "jam", "count": 1}
STORED = {"state": "new", "lines": [TEA, JAM], "coupon": {"code": "X"}}


@pytest.fixture(scope="module")
def cluster() -> Iterator[ThreadedCluster]:
    with ThreadedCluster(1) as cluster:
        with sync.connect(cluster.seeds) as db:
            db.transactions.create_table("orders")
        yield cluster


@pytest.fixture(scope="module")
def db(cluster: ThreadedCluster) -> Iterator[sync.Database]:
    with sync.connect(cluster.seeds) as db:
        yield db


def pay(order: Any) -> Any:
    order.state = "paid"
    lines = order.rows if isinstance(order, OrderStruct) else order.lines
    lines[0].count += 1
    lines.reverse()
    return order


PAID = {**STORED, "state": "paid", "lines": [JAM, {**TEA, "count": 2}]}


def update(db: sync.Database, value_type: Any, stored: Any, fn: Any) -> Any:
    db.strong("ledger").put("k", stored)
    db.strong("ledger", typed(value_type)).update("k", fn)
    return db.strong("ledger").get("k").value


@pytest.mark.parametrize("value_type", [Order, OrderStruct, OrderModel])
@pytest.mark.parametrize("kind", ["siblings", "merged", "lww", "strong", "transactional", "action"])
def test_update_keeps_unknown_fields(db: sync.Database, kind: str, value_type: Any) -> None:
    key, codec = uuid4().hex, typed(value_type)
    if kind in ("transactional", "action"):
        orders = db.transactions.table("orders", codec)
        db.transactions.table("orders").put(key, STORED)
        if kind == "action":
            db.transactions.write([sync.Action(orders, key, pay)])
        else:
            orders.update(key, pay)
        assert db.transactions.table("orders").get(key) == PAID
    elif kind == "strong":
        assert update(db, value_type, STORED, pay) == PAID
    else:
        name = "session" if kind == "lww" else "cart"
        db.table(name).put(key, STORED)
        if kind == "merged":
            db.table(name, codec, merge=lambda values: values[0]).update(key, pay)
        else:
            db.table(name, codec).update(key, lambda values: pay(values[0]))
        assert db.table(name).get(key).value == PAID


def test_put_replaces_unknown_fields(db: sync.Database) -> None:
    update(db, Order, STORED, pay)
    db.strong("ledger", typed(Order)).put("k", Order("new"))
    assert db.strong("ledger").get("k").value == {"state": "new", "lines": []}


@pytest.mark.parametrize("is_strong", [True, False])
async def test_a_repeated_attempt_keeps_the_latest_fields(
    cluster: ThreadedCluster, is_strong: bool
) -> None:
    async with connect(cluster.seeds, timeout_ms=30_000) as db:
        open_table: Any = db.strong if is_strong else db.transactions.table
        name, key = "ledger" if is_strong else "orders", uuid4().hex
        untyped, rivals = open_table(name, MSGPACK), [{"state": "new", "added": 2}]
        await untyped.put(key, {"state": "new", "removed": 1})

        async def pay_during_a_write(order: Order) -> Order:
            if rivals:
                await untyped.put(key, rivals.pop())
            return Order("paid")

        await open_table(name, typed(Order)).update(key, pay_during_a_write)
        found = await untyped.get(key)
        assert (found.value if is_strong else found) == {"state": "paid", "lines": [], "added": 2}


def merge_orders(orders: list[Order]) -> Order:
    lines = {line.sku: line for order in orders for line in order.lines}
    return Order("merged", [lines[sku] for sku in sorted(lines)])


def test_a_merge_keeps_the_unknown_fields_of_every_sibling(db: sync.Database) -> None:
    key, jam = uuid4().hex, {**JAM, "size": "L"}
    db.table("cart").put(key, STORED)
    db.table("cart").put(key, {"state": "new", "lines": [jam], "note": "ring"})
    db.table("cart").put(key, {"state": "new", "lines": [{"sku": "tea", "count": 1}]})
    db.table("cart", typed(Order), merge=merge_orders).update(key, lambda order: order)
    merged = {**STORED, "state": "merged", "lines": [jam, TEA], "note": "ring"}
    assert db.table("cart").get(key).values == [merged]


def test_siblings_that_differ_in_an_unknown_field_stay(db: sync.Database) -> None:
    key, orders = uuid4().hex, db.table("cart", typed(Order), merge=merge_orders)
    for coupon in "XY":
        db.table("cart").put(key, {"state": "new", "coupon": coupon})
    with pytest.raises(CannotEncode, match=r"Order\.coupon"):
        orders.update(key, lambda order: order)
    assert len(db.table("cart").get(key).values) == 2


@pytest.mark.parametrize(
    ("fn", "lines"),
    [
        (lambda lines: copy.deepcopy(lines)[::-1], [JAM, TEA]),
        (lambda lines: lines[1:], [JAM]),
        (lambda lines: [Line("tea"), *lines], [{"sku": "tea", "count": 1}, TEA, JAM]),
        (lambda lines: [lines[0], replace(lines[1], count=3)], [TEA, {**JAM, "count": 3}]),
    ],
    ids=["copied", "removed", "duplicated", "another rebuilt"],
)
def test_a_field_follows_its_element(db: sync.Database, fn: Any, lines: Any) -> None:
    found = update(db, Order, STORED, lambda order: Order("new", fn(order.lines)))
    assert found == {**STORED, "lines": lines}


def test_rebuilding_an_element_with_an_unknown_field_is_refused(db: sync.Database) -> None:
    with pytest.raises(CannotEncode, match=r"Line\.gift"):
        update(db, Order, STORED, lambda old: Order("new", [Line("ham"), old.lines[1]]))


@dataclass
class Pair:
    left: Line
    right: Line


@dataclass(frozen=True)
class Tag:
    name: str


class Card(msgspec.Struct, tag=True):
    pass


class Cash(msgspec.Struct, tag=True):
    pass


class Row(msgspec.Struct, array_like=True, tag=True):
    line: Line


class Point(TypedDict):
    x: int


class Renamed(pydantic.BaseModel):
    name: str

    @pydantic.model_validator(mode="before")
    @classmethod
    def migrate(cls, data: Any) -> Any:
        return {**data, "name": data["title"]} if "title" in data else data


class Open(pydantic.BaseModel, extra="allow"):
    pass


@pytest.mark.parametrize(
    ("value_type", "stored", "fn", "expected"),
    [
        (
            Pair,
            {"left": TEA, "right": JAM},
            lambda old: Pair(old.right, old.left),
            {"left": JAM, "right": TEA},
        ),
        (
            Pair,
            {"left": TEA, "right": JAM},
            lambda old: replace(old, left=Line("tea", 2)),
            {"left": {**TEA, "count": 2}, "right": JAM},
        ),
        (dict[str, Line], {"a": TEA, "b": TEA}, lambda old: {"a": Line("tea")}, {"a": TEA}),
        (dict[str, Any], {"a": 1, "b": 2}, lambda old: {"a": 1}, {"a": 1}),
        (pydantic.RootModel[list[LineModel]], [TEA], lambda old: old, [TEA]),
        (
            pydantic.RootModel[dict[str, LineModel]],
            {"a": TEA, "b": JAM},
            lambda old: type(old)({"a": old.root["b"], "b": old.root["a"]}),
            {"a": JAM, "b": TEA},
        ),
        (Card | Cash, {"type": "Card", "bank": "x"}, lambda old: Cash(), {"type": "Cash"}),
        (Row, ["Row", TEA, 7, 8], lambda old: Row(Line("tea")), ["Row", TEA, 7, 8]),
        (Point, {"x": 1, "y": 2}, lambda old: {"x": 3}, {"x": 3, "y": 2}),
        (Renamed, {"title": "a", "y": 2}, lambda old: Renamed(name="b"), {"name": "b", "y": 2}),
        (Open, {"y": 2}, lambda old: Open(), {}),
    ],
)
def test_nested_shapes(
    db: sync.Database, value_type: Any, stored: Any, fn: Any, expected: Any
) -> None:
    assert update(db, value_type, stored, fn) == expected


def test_the_elements_of_a_set_keep_their_own_fields(db: sync.Database) -> None:
    stored = [{"name": f"{number:02}", "rank": number} for number in range(20)]
    found = update(db, set[Tag], stored, lambda tags: tags - {Tag("00")})
    assert sorted(found, key=lambda tag: tag["name"]) == stored[1:]


def test_a_type_that_never_reads_back_equal_keeps_unknown_fields(db: sync.Database) -> None:
    @dataclass
    class Visit:
        id: UUID | None = field(default=None, compare=False)

        def __post_init__(self) -> None:
            self.id = uuid4()

    assert update(db, Visit, {"page": "home"}, lambda visit: visit)["page"] == "home"


@pytest.mark.parametrize("value_type", [Order, OrderStruct, OrderModel])
def test_transact_keeps_unknown_fields(db: sync.Database, value_type: Any) -> None:
    def open_orders() -> Any:
        return db.transactions.table("orders", typed(value_type))

    def pay_and_move(transaction: sync.Transaction) -> None:
        first = transaction.get(open_orders(), "a")
        transaction.get(open_orders(), "a")
        transaction.put(open_orders(), "a", pay(first))
        transaction.put(open_orders(), "a", copy.copy(transaction.get(open_orders(), "a")))
        moved = transaction.get(open_orders(), "b")
        transaction.delete(open_orders(), "b")
        transaction.put(open_orders(), "c", moved)
        transaction.put(open_orders(), "b", copy.deepcopy(moved))

    stored = db.transactions.table("orders")
    stored.batch_put([("a", STORED), ("b", STORED)])
    db.transact(pay_and_move)
    fresh = {"state": "new", "lines": [{"sku": "tea", "count": 1}, JAM]}
    assert stored.batch_get(["a", "b", "c"]) == [PAID, fresh, STORED]


@pytest.mark.parametrize("kind", ["strong", "transactional"])
async def test_compare_and_set_keeps_unknown_fields(cluster: ThreadedCluster, kind: str) -> None:
    async with connect(cluster.seeds) as db:
        open_table: Any = db.strong if kind == "strong" else db.transactions.table
        name, old = (
            "ledger" if kind == "strong" else "orders",
            Order("new", [Line("tea"), Line("jam")]),
        )
        await open_table(name).put("swap", STORED)
        await open_table(name, typed(Order)).compare_and_set(
            "swap", old, replace(old, state="paid")
        )
        with pytest.raises(sync.PreconditionFailed) as failed:
            await open_table(name).compare_and_set("swap", STORED, {})
        assert failed.value.value == {**STORED, "state": "paid"}
