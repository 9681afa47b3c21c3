"""Query and Scan over gRPC: paging, limits, deadlines and cursors."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import grpc
import grpc.aio
import pytest
import pytest_asyncio
from grpc_status import rpc_status

from dynamo.config import ClusterConfig, TableConfig, builtin
from dynamo.errors import Code, DeadlineExceeded, Failure
from dynamo.messages.kv import failed
from dynamo.messages.query import QUERY_RESPONSE, Query, QueryResponse
from dynamo.model.keys import item_key
from dynamo.model.types import ItemKey, Stamp
from dynamo.ring.hashing import partition_of, token_of
from dynamo_node.api.grpc.server import GrpcOptions, start_grpc
from dynamo_node.api.node_api import Request, Response
from dynamo_node.api.operation_ids import OperationIds
from dynamo_node.api.service import ApiService
from dynamo_node.api.streams import Page, TableStream, deliver
from dynamo_protos import kv_pb2, kv_pb2_grpc

CONFIG: ClusterConfig = builtin(3)
(CART, *_) = CONFIG.tables
NAMES = [b"a", b"b", b"c", b"d", b"e"]


class PagingNode:
    """Holds five items of one partition key and returns two per page."""

    config = CONFIG

    def __init__(self) -> None:
        partition = partition_of(token_of(CART.id, b"shelf"), CONFIG.partitions)
        self.keys = [item_key(partition, CART.id, b"shelf", name) for name in NAMES]
        self.requests: list[Query] = []
        self.failure: Failure | None = None

    async def call(self, message: Request, deadline_ms: int) -> Response:
        assert isinstance(message, Query)
        self.requests.append(message)
        if self.failure is not None and len(self.requests) > 1:
            return failed(message.id, self.failure)
        inside = [key for key in self.keys if message.after < key < message.until]
        inside.sort(reverse=message.reverse)
        some = inside[: min(2, message.limit)]
        upto = some[-1] if len(inside) > len(some) else ItemKey(b"")
        items = tuple((key, (b"value",), b"seen") for key in some)
        return QueryResponse(QUERY_RESPONSE, 0, items, upto, Stamp(0))

    def table_by_name(self, name: str) -> TableConfig | None:
        return CART if name == "cart" else None


@pytest.fixture
def node() -> PagingNode:
    return PagingNode()


@pytest_asyncio.fixture
async def kv(node: PagingNode) -> AsyncIterator[Any]:
    server = await start_grpc(node, "127.0.0.1", 0, options=GrpcOptions())
    async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
        yield kv_pb2_grpc.KVStub(channel)
    await server.stop(0)


async def collect(call: Any) -> tuple[list[bytes], bytes]:
    """Return a stream's sort keys and its last cursor."""
    names: list[bytes] = []
    cursor = b""
    async for page in call:
        names += [entry.sort_key for entry in page.items]
        assert all(
            (entry.key, list(entry.values), entry.context) == (b"shelf", [b"value"], b"seen")
            for entry in page.items
        )
        cursor = page.cursor
    return names, cursor


async def test_a_query_streams_its_pages(node: PagingNode, kv: Any) -> None:
    everything = kv_pb2.QueryRequest(table="cart", key=b"shelf")
    assert await collect(kv.Query(everything)) == (NAMES, b"")
    assert len(node.requests) == 3
    some = kv_pb2.QueryRequest(table="cart", key=b"shelf", start=b"b", stop=b"e", reverse=True)
    assert await collect(kv.Query(some)) == (NAMES[3:0:-1], b"")
    none = kv_pb2.QueryRequest(table="cart", key=b"shelf", stop=b"")
    assert await collect(kv.Query(none)) == ([], b"")


async def test_a_limit_leaves_a_cursor(kv: Any) -> None:
    names, cursor = await collect(
        kv.Query(kv_pb2.QueryRequest(table="cart", key=b"shelf", limit=3))
    )
    assert names == NAMES[:3]
    rest = kv_pb2.QueryRequest(table="cart", key=b"shelf", after=cursor)
    assert await collect(kv.Query(rest)) == (NAMES[3:], b"")


async def test_a_scan_goes_through_all_partitions(node: PagingNode, kv: Any) -> None:
    assert await collect(kv.Scan(kv_pb2.ScanRequest(table="cart"))) == (NAMES, b"")
    assert len(node.requests) == CONFIG.partitions + 2


async def test_timeout_ends_the_stream_with_a_cursor(node: PagingNode, kv: Any) -> None:
    node.failure = Failure(Code.DEADLINE_EXCEEDED)
    names, cursor = await collect(kv.Query(kv_pb2.QueryRequest(table="cart", key=b"shelf")))
    assert names == NAMES[:2]
    node.failure = None
    rest = kv_pb2.QueryRequest(table="cart", key=b"shelf", after=cursor)
    assert await collect(kv.Query(rest)) == (NAMES[2:], b"")


async def test_stalled_reader_times_out(node: PagingNode) -> None:
    never = asyncio.Event()

    async def write(page: Page) -> None:
        await never.wait()

    stream = TableStream(ApiService(node, OperationIds(1, 500, lambda: 0), 1), "cart", 60_000)
    with pytest.raises(DeadlineExceeded):
        await deliver(stream.read_range(stream.plan_scan(), b"", 0, None), write, 50)


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"table": "nowhere", "key": b"k"}, Code.UNKNOWN_TABLE),
        ({"table": "cart"}, Code.KEY_TOO_LARGE),
        ({"table": "cart", "key": b"k", "r": 0}, Code.INVALID_QUORUM),
        ({"table": "cart", "key": b"k", "after": b"nonsense"}, Code.INVALID_REQUEST),
    ],
)
async def test_invalid_query_is_rejected(kv: Any, fields: dict[str, Any], code: Code) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await collect(kv.Query(kv_pb2.QueryRequest(**fields)))
    status = rpc_status.from_call(caught.value)
    assert status is not None
    info = kv_pb2.FailureInfo()
    assert status.details[0].Unpack(info)
    assert info.code == code
