"""The decision of intents from a stream of records."""

import tracemalloc
from collections.abc import AsyncIterator, Iterable, Iterator
from itertools import islice

import pytest

from dynamo.codecs.values import MSGPACK
from dynamo.errors import CannotDecode
from dynamo.model.keys import item_key
from dynamo.model.types import PartitionId, TableId
from dynamo.strong.acceptor import FIRST_BALLOT, Acceptor
from dynamo.strong.register import Register, encode_register
from dynamo.transactions.storage.envelope import Address, Envelope, Intent, Mark, pack
from dynamo_client.backups.repository.streams import Row
from dynamo_client.backups.restoring.committed_items import Batches, decide_items
from dynamo_client.backups.snapshots.manifest import Manifest

ITEMS, COMMITS = TableId(1), TableId(2)
TABLES = [{"name": "tx.orders", "id": ITEMS}, {"name": "tx-commits", "id": COMMITS}]
OLD, NEW = MSGPACK.encode("old"), MSGPACK.encode("new")


def build_row(table: TableId, key: bytes, payload: bytes) -> Row:
    record = Acceptor(FIRST_BALLOT, FIRST_BALLOT, encode_register(Register(1, payload))).encoded()
    return item_key(PartitionId(0), table, key, b""), record


def build_claimed(key: bytes, transaction: bytes, table: str, primary: bytes) -> Row:
    intent = Intent(transaction, 0, Address(table, "", primary, b""), b"", True, NEW)
    return build_row(ITEMS, key, pack(Envelope(b"", 1, OLD, intent=intent)))


def build_marked(table: TableId, key: bytes, transaction: bytes) -> Row:
    mark = Mark(transaction, 0, (), b"", b"")
    return build_row(table, key, pack(Envelope(b"", 1, OLD, marks=(mark,))))


def decide(rows: Iterable[Row]) -> Batches:
    async def read(rest: Iterator[Row]) -> AsyncIterator[list[Row]]:
        while batch := list(islice(rest, 100)):
            yield batch

    return decide_items(Manifest("", "", 1, TABLES, {}, {}), "orders", read(iter(rows)))


async def test_a_malformed_commit_register_stops_only_the_table_that_needs_it() -> None:
    rows = [
        build_row(COMMITS, b"1", b"malformed"),
        build_claimed(b"committed", b"a", "", b"2"),
        build_marked(COMMITS, b"2", b"a"),
        build_claimed(b"aborted", b"b", "", b"2"),
    ]
    found = {each.key: each.value async for batch in decide(rows) for each in batch}
    assert found == {b"committed": "new", b"aborted": "old"}
    with pytest.raises(CannotDecode):
        _ = [batch async for batch in decide([*rows, build_claimed(b"unknown", b"c", "", b"1")])]


@pytest.mark.slow
async def test_a_mark_on_every_item_takes_little_memory() -> None:
    count, last = 10_000, None

    def read() -> Iterator[Row]:
        for number in range(count):
            yield build_marked(ITEMS, b"%d" % number, number.to_bytes(16))
        yield build_claimed(b"last", bytes(16), "orders", b"0")

    _ = [batch async for batch in decide([])]  # starts the thread
    tracemalloc.start()
    try:
        async for batch in decide(read()):
            last, size = batch, tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert last == [(b"last", b"", "new")]
    assert size < 30 * count
