"""Puts and gets through whichever node chance picks, with two listeners in the place of nodes."""

from collections import Counter

import pytest

from dynamo.errors import Code, Failure, Overloaded
from dynamo.messages.kv import (
    GET,
    GET_RESPONSE,
    PUT,
    PUT_RESPONSE,
    Get,
    GetResponse,
    Put,
    PutResponse,
    failed,
)
from dynamo.messages.strong import STRONG_PUT, STRONG_RESPONSE, StrongResponse
from dynamo.model.types import Stamp, TableId
from dynamo.strong.register import Verdict
from dynamo.wire import Callbacks, Hello, Link, LinkSet, Message
from dynamo_bench.harness.random_coordinator import Anyone


class Node:
    """Takes every value but `no`."""

    def __init__(self, name: str, took: Counter[str]) -> None:
        self.name, self.took = name, took
        callbacks = Callbacks(self.hello, lambda *_: None, self.answer, lambda *_: None)
        self.links = LinkSet(callbacks)

    def hello(self, theirs: Hello | None) -> Hello:
        return Hello("node", self.name, b"cluster", durability="fsync")

    def answer(self, link: Link, messages: list[Message]) -> None:
        for message in messages:
            if message[0] == GET:
                Get(*message)
                link.send(
                    tuple(GetResponse(GET_RESPONSE, message[1], (b"value",), b"context", Stamp(1)))
                )
                continue
            if message[0] == PUT:
                assert Put(*message).context == b"context"
                link.send(tuple(PutResponse(PUT_RESPONSE, message[1], b"next", Stamp(1))))
                continue
            kind, id, _, _, table, key, sort_key, expected, value, *_ = message
            assert (kind, table, key, sort_key, expected) == (STRONG_PUT, 7, b"k", b"", -1)
            self.took[self.name] += 1
            if value == b"no":
                link.send(tuple(failed(id, Failure(Code.OVERLOADED))))
            else:
                link.send(
                    tuple(StrongResponse(STRONG_RESPONSE, id, Verdict.APPLIED, 1, None, True))
                )


async def test_every_node_is_a_coordinator_in_turn() -> None:
    took = Counter[str]()
    one, two = Node("n1", took), Node("n2", took)
    async with one.links, two.links:
        places = [f"127.0.0.1:{await node.links.listen()}" for node in (one, two)]
        async with Anyone(",".join(places), TableId(7)) as anyone:
            for _ in range(50):
                await anyone.put(b"k", b"value")
            with pytest.raises(Overloaded):
                await anyone.put(b"k", b"no")
    assert sum(took.values()) == 51
    assert min(took["n1"], took["n2"]) >= 10


async def test_items_of_other_tables_are_read_and_replaced() -> None:
    node = Node("n1", Counter())
    async with (
        node.links,
        Anyone(f"127.0.0.1:{await node.links.listen()}", TableId(7)) as anyone,
    ):
        seen = await anyone.get(b"k")
        assert (seen.found, seen.values) == (True, (b"value",))
        assert await anyone.replace(b"k", b"other", seen.context) == b"next"
