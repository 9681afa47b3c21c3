"""Counters, sets and maps over gRPC: how a change becomes an entry, and what a read shows."""

from typing import Any

import pytest

from dynamo.crdt.entries import INTEGER_MAX, Entry, Kind, Removal, changes_of, unpacked
from dynamo.errors import InvalidRequest
from dynamo.model.types import Actor, Stamp
from dynamo.records.codec import payloads_of
from dynamo.records.record import NOTHING, Value, operation_id
from dynamo_node.api.grpc.documents import change_of, fields_of
from dynamo_protos import kv_pb2


@pytest.mark.parametrize(
    ("said", "meant"),
    [
        ({"count": -3}, Entry(("a", "b"), Kind.COUNTER, -3)),
        ({"add": b"red"}, Entry(("a", "b"), Kind.SET, b"red")),
        ({"put": b""}, Entry(("a", "b"), Kind.REGISTER, b"")),
        ({"enable": True}, Entry(("a", "b"), Kind.FLAG, True)),
        ({"maximum": 1.5}, Entry(("a", "b"), Kind.MAX, 1.5)),
        ({"minimum": 1.5}, Entry(("a", "b"), Kind.MIN, 1.5)),
        ({"remove": b"red", "context": b"c"}, Removal(("a", "b"), Kind.SET, b"red")),
        ({"clear": True, "context": b"c"}, Removal(("a", "b"))),
    ],
)
def test_a_request_says_a_change(said: dict[str, Any], meant: Entry | Removal) -> None:
    assert unpacked(change_of(kv_pb2.ChangeRequest(path=["a", "b"], **said))) == meant


def test_a_request_says_several_changes() -> None:
    several = [
        kv_pb2.PartChange(path=["lines"], clear=True),
        kv_pb2.PartChange(path=["orders"], count=1),
    ]
    meant = (Removal(("lines",)), Entry(("orders",), Kind.COUNTER, 1))
    assert changes_of(change_of(kv_pb2.ChangeRequest(changes=several, context=b"c"))) == meant
    for wrong in ({}, {"context": b"c", "count": 1}, {"context": b"c", "path": ["lines"]}):
        with pytest.raises(InvalidRequest):
            change_of(kv_pb2.ChangeRequest(changes=several, **wrong))  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "said",
    [
        {},
        {"changes": [kv_pb2.PartChange(path=["a"])]},
        {"changes": [kv_pb2.PartChange(count=1)] * 65},
        {"enable": False},
        {"clear": False, "context": b"c"},
        {"clear": True},
        {"remove": b"red"},
        {"count": 1, "path": [""]},
        {"count": 1, "path": ["a"] * 9},
        {"maximum": float("nan")},
    ],
    ids=str,
)
def test_what_says_none_is_refused(said: dict[str, Any]) -> None:
    with pytest.raises(InvalidRequest):
        change_of(kv_pb2.ChangeRequest(**said))


def test_a_read_shows_every_part() -> None:
    changes = [
        {"path": ["visits"], "count": 3},
        {"path": ["visits"], "count": 4},
        {"path": ["tags"], "add": b"red"},
        {"path": ["tags"], "add": b"blue"},
        {"path": ["author", "name"], "put": b"Zo"},
        {"path": ["public"], "enable": True},
        {"path": ["best"], "maximum": 3},
        {"path": ["worst"], "minimum": 3},
    ]
    values = tuple(
        Value(
            Actor(f"n{number}/x"),
            1,
            Stamp(number),
            operation_id(number, 1, number),
            change_of(kv_pb2.ChangeRequest(**said)),  # type: ignore[arg-type]
        )
        for number, said in enumerate(changes, 1)
    )
    record = NOTHING._replace(values=values)
    fields = fields_of(payloads_of(record, "crdt"))
    assert fields == [
        kv_pb2.Field(path=["author", "name"], register=b"Zo"),
        kv_pb2.Field(path=["best"], maximum=3),
        kv_pb2.Field(path=["public"], flag=True),
        kv_pb2.Field(path=["tags"], set=kv_pb2.Elements(elements=[b"blue", b"red"])),
        kv_pb2.Field(path=["visits"], counter=7),
        kv_pb2.Field(path=["worst"], minimum=3),
    ]


@pytest.mark.parametrize("sign", [1, -1])
def test_a_sum_beyond_64_bits_is_shown_as_the_nearest(sign: int) -> None:
    """Each node's share is within them."""
    share = change_of(kv_pb2.ChangeRequest(count=sign * INTEGER_MAX))
    values = tuple(
        Value(Actor(f"n{node}/x"), 1, Stamp(1), operation_id(node, 1, 1), share) for node in (1, 2)
    )
    fields = fields_of(payloads_of(NOTHING._replace(values=values), "crdt"))
    assert fields == [kv_pb2.Field(counter=sign * INTEGER_MAX)]
