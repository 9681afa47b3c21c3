"""Translation of CRDT changes and values to and from protobuf."""

from typing import Any

import pytest

from dynamo.crdt.entries import INTEGER_MAX, Entry, Kind, Removal, decode_change, decode_changes
from dynamo.errors import InvalidRequest
from dynamo.model.types import Actor, Stamp
from dynamo.records.codec import live_payloads
from dynamo.records.record import EMPTY_RECORD, Value, operation_id
from dynamo_node.api.grpc.documents import pack_changes, render_fields
from dynamo_protos import kv_pb2


@pytest.mark.parametrize(
    ("arguments", "expected"),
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
def test_single_change_is_parsed(arguments: dict[str, Any], expected: Entry | Removal) -> None:
    assert (
        decode_change(pack_changes(kv_pb2.ChangeRequest(path=["a", "b"], **arguments))) == expected
    )


def test_multiple_changes_are_parsed() -> None:
    several = [
        kv_pb2.PartChange(path=["lines"], clear=True),
        kv_pb2.PartChange(path=["orders"], count=1),
    ]
    expected = (Removal(("lines",)), Entry(("orders",), Kind.COUNTER, 1))
    assert (
        decode_changes(pack_changes(kv_pb2.ChangeRequest(changes=several, context=b"c")))
        == expected
    )
    for wrong in ({}, {"context": b"c", "count": 1}, {"context": b"c", "path": ["lines"]}):
        with pytest.raises(InvalidRequest):
            pack_changes(kv_pb2.ChangeRequest(changes=several, **wrong))  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "arguments",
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
def test_invalid_change_is_rejected(arguments: dict[str, Any]) -> None:
    with pytest.raises(InvalidRequest):
        pack_changes(kv_pb2.ChangeRequest(**arguments))


def test_every_field_is_rendered() -> None:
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
            pack_changes(kv_pb2.ChangeRequest(**arguments)),  # type: ignore[arg-type]
        )
        for number, arguments in enumerate(changes, 1)
    )
    record = EMPTY_RECORD._replace(values=values)
    fields = render_fields(live_payloads(record, "crdt"))
    assert fields == [
        kv_pb2.Field(path=["author", "name"], register=b"Zo"),
        kv_pb2.Field(path=["best"], maximum=3),
        kv_pb2.Field(path=["public"], flag=True),
        kv_pb2.Field(path=["tags"], set=kv_pb2.Elements(elements=[b"blue", b"red"])),
        kv_pb2.Field(path=["visits"], counter=7),
        kv_pb2.Field(path=["worst"], minimum=3),
    ]


@pytest.mark.parametrize("sign", [1, -1])
def test_counter_is_clamped_to_64_bits(sign: int) -> None:
    """Each node's share fits in 64 bits, but their sum does not."""
    share = pack_changes(kv_pb2.ChangeRequest(count=sign * INTEGER_MAX))
    values = tuple(
        Value(Actor(f"n{node}/x"), 1, Stamp(1), operation_id(node, 1, 1), share) for node in (1, 2)
    )
    fields = render_fields(live_payloads(EMPTY_RECORD._replace(values=values), "crdt"))
    assert fields == [kv_pb2.Field(counter=sign * INTEGER_MAX)]
