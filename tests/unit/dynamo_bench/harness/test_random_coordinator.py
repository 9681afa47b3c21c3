"""Random coordinator selection, against fake nodes."""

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
from dynamo_bench.harness.random_coordinator import RandomCoordinator


class Node:
    """Accepts every value except `no`."""

    def __init__(self, name: str, requests: Counter[str]) -> None:
        self.name, self.requests = name, requests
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
            self.requests[self.name] += 1
            if value == b"no":
                link.send(tuple(failed(id, Failure(Code.OVERLOADED))))
            else:
                link.send(
                    tuple(StrongResponse(STRONG_RESPONSE, id, Verdict.APPLIED, 1, None, True))
                )


async def test_requests_are_spread_over_nodes() -> None:
    requests = Counter[str]()
    one, two = Node("n1", requests), Node("n2", requests)
    async with one.links, two.links:
        addresses = [f"127.0.0.1:{await node.links.listen()}" for node in (one, two)]
        async with RandomCoordinator(",".join(addresses), TableId(7)) as balancer:
            for _ in range(200):
                await balancer.put(b"k", b"value")
            with pytest.raises(Overloaded):
                await balancer.put(b"k", b"no")
    assert sum(requests.values()) == 201
    assert min(requests["n1"], requests["n2"]) >= 50


async def test_get_and_replace_pass_the_context() -> None:
    node = Node("n1", Counter())
    async with (
        node.links,
        RandomCoordinator(f"127.0.0.1:{await node.links.listen()}", TableId(7)) as balancer,
    ):
        item = await balancer.get(b"k")
        assert (item.found, item.values) == (True, (b"value",))
        assert await balancer.replace(b"k", b"other", item.context) == b"next"
