"""Changes over gRPC: pages with cursors, reads that are made again, and streams that end well."""

import asyncio

import pytest

from dynamo.config import builtin
from dynamo.errors import Code, Failure
from dynamo.messages.kv import GET_RESPONSE, Get, GetResponse
from dynamo.messages.stream import WATCH_RESPONSE, Watch, WatchResponse
from dynamo.model.keys import item_key
from dynamo.model.types import ItemKey, PartitionId, Stamp
from dynamo_node.api.grpc import changes as grpc_changes
from dynamo_node.api.grpc.changes import tell_changes
from dynamo_node.api.grpc.pages import NOT_TAKEN
from dynamo_node.api.node_api import Answer, Request
from dynamo_protos import kv_pb2

(CART, *_) = builtin(3).tables
KEYS = tuple(item_key(PartitionId(0), CART.id, b"%d" % number, b"") for number in range(3))


class CutOff:
    """A node that reaches no other: it hears of nothing, and reads nothing."""

    def __init__(self, *keys: ItemKey) -> None:
        self.keys, self.pages = keys, list[kv_pb2.ChangesPage]()

    async def ask(self, request: Request, time_ms: int) -> Answer | Failure:
        await asyncio.sleep(0)
        if isinstance(request, Watch):
            return WatchResponse(WATCH_RESPONSE, 0, self.keys, b"end", 0)
        return Failure(Code.QUORUM_NOT_REACHED)

    async def write(self, page: kv_pb2.ChangesPage) -> None:
        self.pages.append(page)


class Stream:
    """A node that tells three items once, and the reader's pages."""

    def __init__(self, *failures: Failure) -> None:
        self.failures = [*failures]
        self.pages: list[kv_pb2.ChangesPage] = []

    async def ask(self, request: Request, time_ms: int) -> Answer | Failure:
        if time_ms <= 0:
            return Failure(Code.DEADLINE_EXCEEDED)
        if isinstance(request, Watch):
            if request.cursor == b"end":
                return self.failures.pop()
            return WatchResponse(WATCH_RESPONSE, 0, KEYS if request.cursor else (), b"end", 5)
        assert isinstance(request, Get)
        assert (request.r, request.blocking_repair) == (2, True)
        if len(self.failures) > 1:
            return self.failures.pop()
        return GetResponse(GET_RESPONSE, 0, (b"value",), b"seen", Stamp(0))

    async def write(self, page: kv_pb2.ChangesPage) -> None:
        self.pages.append(page)


async def test_a_page_is_as_long_as_reads_at_one_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(grpc_changes, "READS_AT_ONCE", 2)
    too_old = Failure(Code.CURSOR_TOO_OLD)
    stream = Stream(too_old, Failure(Code.NOT_SERVING))
    assert await tell_changes(CART, b"begin", 5000, stream.ask, stream.write) == too_old
    assert [[entry.key for entry in page.items] for page in stream.pages] == [[b"0", b"1"], [b"2"]]
    assert [page.cursor for page in stream.pages] == [b"begin", b"end"]
    assert stream.pages[0].left == 5


async def test_who_begins_is_given_a_cursor_at_once() -> None:
    stream = Stream(Failure(Code.DEADLINE_EXCEEDED))
    assert await tell_changes(CART, b"", 500, stream.ask, stream.write) is None
    (page,) = stream.pages
    assert (list(page.items), page.cursor) == ([], b"end")


async def test_a_stream_leaves_a_node_that_is_cut_off(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(grpc_changes, "QUIET_S", 0.02)
    monkeypatch.setattr(grpc_changes, "PAUSE_S", 0)
    hears_nothing, reads_nothing = CutOff(), CutOff(KEYS[0])
    async with asyncio.timeout(5):
        for node, expected in (
            (hears_nothing, None),
            (reads_nothing, Failure(Code.QUORUM_NOT_REACHED)),
        ):
            assert await tell_changes(CART, b"begin", 60_000, node.ask, node.write) == expected
    assert hears_nothing.pages[-1].cursor == b"end"
    assert not reads_nothing.pages


@pytest.mark.parametrize(("taken", "expected"), [(1, None), (0, NOT_TAKEN)])
async def test_a_stream_whose_time_ends_while_it_writes_ends_well_if_anything_was_taken(
    taken: int, expected: Failure | None
) -> None:
    node = CutOff()

    async def write(page: kv_pb2.ChangesPage) -> None:
        if len(node.pages) == taken:
            await asyncio.Event().wait()
        node.pages.append(page)

    assert await tell_changes(CART, b"begin", 50, node.ask, write) == expected
