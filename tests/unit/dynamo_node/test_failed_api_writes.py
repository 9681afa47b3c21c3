"""P8 in the node's API and transaction store, when a write fails or its outcome is unknown."""

import asyncio
from typing import Any

import pytest
from clusters.in_memory_api import InMemoryApi
from mutations.request_rules import expect_detection

from dynamo.config import builtin
from dynamo.errors import Code, DynamoError, Failure
from dynamo.messages.batch import BATCH_PUT, BATCH_RESPONSE, BatchResponse
from dynamo.messages.kv import PUT, failed
from dynamo.messages.strong import STRONG_PUT
from dynamo.model.types import Instant
from dynamo.records.record import operation_stamp
from dynamo.records.restamping import refuse_old_write
from dynamo.testing.cluster.in_memory import WALL_MS
from dynamo.transactions.storage.port import Slot
from dynamo_node.api.batches import BatchService
from dynamo_node.api.errors import RequestFailed
from dynamo_node.api.operation_ids import OperationIds
from dynamo_node.api.service import ApiService, ItemWrite, ReadOptions, WriteOptions
from dynamo_node.transactions.store import NodeStore

TIMEOUT_MS = 20_000
NO_QUORUM = Failure(Code.QUORUM_NOT_REACHED)


class FailingApi(InMemoryApi):
    """Answers the next write with `failure`. If its outcome is unknown, the write is applied."""

    failure: Failure | None = None

    async def call(self, message: Any, deadline_ms: int) -> Any:
        if self.failure is None or message.kind not in (PUT, BATCH_PUT, STRONG_PUT):
            return await super().call(message, deadline_ms)
        response, self.failure = failed(0, self.failure), None
        await asyncio.sleep(0)
        if response.unknown:
            await super().call(message, deadline_ms)
        if message.kind == BATCH_PUT:
            return BatchResponse(BATCH_RESPONSE, 0, (response,) * len(message.writes))
        return response

    def now(self, name: str) -> Instant:
        return Instant(self.now_ms, WALL_MS)

    def tables(self) -> Any:
        return self.config.tables


@pytest.fixture
def node() -> FailingApi:
    return FailingApi(builtin(1, id="00" * 8))


@pytest.fixture
def api(node: FailingApi) -> ApiService:
    return ApiService(node, OperationIds(7, 500, lambda: WALL_MS), 8)


@pytest.fixture
def store(node: FailingApi, api: ApiService) -> NodeStore:
    return NodeStore(api, lambda: node.ring, lambda: True, lambda ms: ms)


async def put(api: ApiService, write: ItemWrite) -> Any:
    try:
        return await api.put("cart", write, WriteOptions(), TIMEOUT_MS)
    except RequestFailed as error:
        return error


async def put_in_batch(api: ApiService, write: ItemWrite) -> Any:
    return (await BatchService(api).put("cart", [write], WriteOptions(), TIMEOUT_MS))[0]


@pytest.mark.parametrize("write", [put, put_in_batch])
@pytest.mark.parametrize("is_unknown", [False, True])
async def test_an_old_write_gets_a_new_id_only_if_it_was_not_applied(
    node: FailingApi, api: ApiService, write: Any, is_unknown: bool
) -> None:
    newest = operation_stamp(api.ids.generate()) + 100
    node.failure = refuse_old_write("too old", newest)._replace(unknown=is_unknown)
    result = await write(api, ItemWrite(b"k", b"", b"v"))
    assert isinstance(result, DynamoError) == is_unknown
    assert not is_unknown or result.failure.unknown
    found = await api.get(node.config.table("cart"), b"k", b"", ReadOptions(), TIMEOUT_MS)
    assert [*found.payloads] == [b"v"]


@pytest.mark.parametrize("is_unknown", [False, True])
async def test_a_swap_does_not_conflict_with_its_own_first_attempt(
    node: FailingApi, store: NodeStore, is_unknown: bool
) -> None:
    slot, deadline_ms = Slot(node.config.table("ledger").id, b"k"), store.now_ms() + TIMEOUT_MS
    node.failure = NO_QUORUM._replace(unknown=is_unknown)
    is_applied, _ = await store.swap(slot, b"v", 0, deadline_ms)
    assert is_applied
    assert (await store.read(slot, deadline_ms)).payload == b"v"


@pytest.mark.parametrize("count", [1, 3])
async def test_rows_that_failed_are_written_again(
    node: FailingApi, store: NodeStore, count: int
) -> None:
    table, deadline_ms = node.config.table("session").id, store.now_ms() + TIMEOUT_MS
    rows = [(Slot(table, b"%d" % number), b"v") for number in range(count)]
    node.failure = NO_QUORUM
    await store.put_rows(rows, deadline_ms)
    assert [(slot, await store.get_row(slot, deadline_ms)) for slot, _ in rows] == rows


async def test_writes_that_get_the_same_new_stamp_stay_distinct(
    node: FailingApi, api: ApiService
) -> None:
    refusal = refuse_old_write("too old", operation_stamp(api.ids.generate()) + 100)

    async def write(value: bytes) -> None:
        node.failure = refusal
        await api.put("cart", ItemWrite(b"k", b"", value), WriteOptions(), TIMEOUT_MS)

    await asyncio.gather(write(b"a"), write(b"b"))
    found = await api.get(node.config.table("cart"), b"k", b"", ReadOptions(), TIMEOUT_MS)
    assert sorted(found.payloads) == [b"a", b"b"]


@pytest.mark.parametrize("code", [Code.QUORUM_NOT_REACHED, Code.PERMISSION_DENIED])
async def test_each_item_of_an_uncertain_batch_is_uncertain(
    node: FailingApi, api: ApiService, code: Code
) -> None:
    failures = [Failure(code, unknown=True)]

    async def fail_whole_message(message: Any, deadline_ms: int) -> Any:
        return failed(0, failures.pop() if failures else Failure(code))

    node.call = fail_whole_message
    writes = [ItemWrite(key, b"", b"v") for key in (b"a", b"b")]
    errors = await BatchService(api).put("cart", writes, WriteOptions(), TIMEOUT_MS)
    assert [error.failure.unknown for error in errors] == [True, True]


async def test_mutations_are_detected(node: FailingApi, api: ApiService, store: NodeStore) -> None:
    with expect_detection("an uncertain write gets a new id"):
        await test_an_old_write_gets_a_new_id_only_if_it_was_not_applied(node, api, put, True)
    with expect_detection("an uncertain swap is sent again"):
        await test_a_swap_does_not_conflict_with_its_own_first_attempt(node, store, True)
    with expect_detection("failed rows are ignored"):
        await test_rows_that_failed_are_written_again(node, store, 3)
