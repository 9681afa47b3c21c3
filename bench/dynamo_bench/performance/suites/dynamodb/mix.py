"""The everyday requests of the comparison, on a plain table and on one with two global indexes.

Items have ten attributes and about 400 bytes. Each partition key, and each value of `status`, has
100 of them.
"""

import json
from collections.abc import Iterator
from itertools import batched, cycle
from random import Random
from typing import Any, NamedTuple

from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.dynamodb import Connection, build_key_schema

CONNECTIONS = 16
TARGETS = {
    "mix: GetItem": 0.9,
    "mix: BatchGetItem 100": 0.9,
    "mix: Query 100": 0.9,
    "mix: index Query 100": 0.6,
    "mix: Scan 1000": 0.9,
    "mix: PutItem": 0.5,
    "mix: UpdateItem": 0.5,
    "mix: BatchWriteItem 25": 0.8,
    "mix: PutItem, 2 indexes": 0.5,
}
"""Each case, and its lowest acceptable share of dynalite's throughput."""
TABLES: dict[str, dict[str, tuple[str, ...]]] = {
    "plain": {},
    "indexed": {"by-status": ("status", "day"), "by-day": ("day",)},
}
"""By table: the key attributes of each index."""

_KEYS, _ITEMS_PER_KEY, _BATCH_ITEMS = 40, 100, 25
_ITEMS = _KEYS * _ITEMS_PER_KEY
_PROJECTION = {"ProjectionType": "ALL"}


class _Case(NamedTuple):
    operation: bytes
    bodies: list[bytes]
    expected: bytes = b"{"
    """What a right response contains."""


class Mix:
    """The requests, encoded once for all servers."""

    def __init__(self) -> None:
        self._random = random = Random(1)
        some = [random.randrange(_ITEMS) for _ in range(3 * _ITEMS)]
        samples = [[*map(_build_key, random.sample(range(_ITEMS), 100))] for _ in range(200)]
        gets = [_encode(TableName="plain", Key=_build_key(number)) for number in some]
        batch_gets = [_encode(RequestItems={"plain": {"Keys": keys}}) for keys in samples]
        queries = [_build_query("plain", "pk", f"user{at}") for at in range(_KEYS)]
        index_queries = [
            _build_query("indexed", "status", f"s{at}", IndexName="by-status")
            for at in range(_ITEMS // _ITEMS_PER_KEY)
        ]
        cases = (
            _Case(b"GetItem", gets, b'"a4"'),
            _Case(b"BatchGetItem", batch_gets, b'"UnprocessedKeys":{}'),
            _Case(b"Query", queries, b'"Count":100'),
            _Case(b"Query", index_queries, b'"Count":100'),
            _Case(b"Scan", [_encode(TableName="plain", Limit=1000)], b'"Count":1000'),
            _Case(b"PutItem", self._build_puts("plain", some)),
            _Case(b"UpdateItem", [*map(_build_update, some)]),
            _Case(
                b"BatchWriteItem",
                [body for _ in range(4) for body in self.build_batches("plain")],
                b'"UnprocessedItems":{}',
            ),
            _Case(b"PutItem", self._build_puts("indexed", some)),
        )
        self.cases = dict(zip(TARGETS, cases, strict=True))

    def build_batches(self, table: str) -> Iterator[bytes]:
        """Yield the bodies of BatchWriteItem requests that write every item."""
        for items in batched(map(self._build_item, range(_ITEMS)), _BATCH_ITEMS, strict=False):
            yield _encode(RequestItems={table: [{"PutRequest": {"Item": each}} for each in items]})

    def _build_puts(self, table: str, numbers: list[int]) -> list[bytes]:
        return [_encode(TableName=table, Item=self._build_item(number)) for number in numbers]

    def _build_item(self, number: int) -> dict[str, Any]:
        return {
            **_build_key(number),
            "status": {"S": f"s{number // _ITEMS_PER_KEY}"},
            "day": {"S": f"d{self._random.randrange(10**6)}"},
            "total": {"N": str(self._random.randrange(10**5))},
            **{f"a{at}": {"S": self._random.randbytes(30).hex()} for at in range(5)},
        }


class MixSender:
    """Sends each case's requests to one server in turn, continuing from round to round."""

    def __init__(self, mix: Mix) -> None:
        self._cases = mix.cases
        self._bodies = {name: cycle(case.bodies) for name, case in mix.cases.items()}

    async def send(self, name: str, connection: Connection) -> None:
        """Raises CannotMeasure if the response is wrong."""
        operation, _, expected = self._cases[name]
        body = await connection.call(operation, next(self._bodies[name]))
        if expected not in body:
            raise CannotMeasure(f"{name} returned {body[-200:]!r}, without {expected!r}")


def build_create_table(name: str) -> bytes:
    """Return the body of the CreateTable request for one of TABLES."""
    attributes = {"pk", "sk", *(each for keys in TABLES[name].values() for each in keys)}
    indexes = [
        {"IndexName": index, "KeySchema": build_key_schema(*keys), "Projection": _PROJECTION}
        for index, keys in TABLES[name].items()
    ]
    return _encode(
        TableName=name,
        BillingMode="PAY_PER_REQUEST",
        KeySchema=build_key_schema("pk", "sk"),
        AttributeDefinitions=[{"AttributeName": each, "AttributeType": "S"} for each in attributes],
        **({"GlobalSecondaryIndexes": indexes} if indexes else {}),
    )


def _build_key(number: int) -> dict[str, Any]:
    return {"pk": {"S": f"user{number % _KEYS}"}, "sk": {"S": f"order{number // _KEYS:04}"}}


def _build_query(table: str, attribute: str, value: str, **members: Any) -> bytes:
    return _encode(
        TableName=table,
        KeyConditionExpression="#k = :v",
        ExpressionAttributeNames={"#k": attribute},
        ExpressionAttributeValues={":v": {"S": value}},
        **members,
    )


def _build_update(number: int) -> bytes:
    return _encode(
        TableName="plain",
        Key=_build_key(number),
        UpdateExpression="ADD #t :n",
        ExpressionAttributeNames={"#t": "total"},
        ExpressionAttributeValues={":n": {"N": "1"}},
    )


def _encode(**members: Any) -> bytes:
    return json.dumps(members).encode()
