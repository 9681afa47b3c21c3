"""What three nodes store while they are apart: stripped values, retried puts, markers and receipts.

Each item's value is its key. The recording takes two hours on the nodes' clocks.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import grpc
import msgpack
from deployment import TIMEOUT_S, Deployment
from expiry_sample import HOUR_S, YEAR_S

from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.keys import parse_item_key, table_of_key
from dynamo.model.types import ItemKey
from dynamo.records.codec import decode_record, encode_record
from dynamo.records.expiry import strip_expired
from dynamo.records.operation_token import encode_operation
from dynamo.records.record import Record, operation_id
from dynamo.storage import EngineOptions, open_engine
from dynamo.storage.offline import read_store
from dynamo_bench.harness.images import take_image
from dynamo_client import sync
from dynamo_protos import kv_pb2, kv_pb2_grpc, strong_pb2, strong_pb2_grpc

TABLE_IDS = {"cart": 1, "session": 2, "document": 3, "ledger": 4}
PLAIN_TABLES = ("cart", "session")
"""A `siblings` and an `lww` table."""
BACKUPS = "backups"

PERMANENT = {f"permanent/{number}" for number in range(16)}
"""Enough to give each process of a backup some records."""
EXPIRED, EXTENDED = "expired", "extended"
"""n1 has stripped both, but n2 and n3 have extended the second."""
RETRIED = "retried"
"""A put with one id and two dots. n1 has stripped its attempt, and n2's was made permanent."""
KEYED = "keyed"
"""A put with an idempotency key. n1's attempt expires after the recording, and n2's is extended."""
EMPTIED = "emptied"
"""A document of which only the markers are left."""
INCREMENTS = {"first": (5, True, 5), "refused": (20, False, 5), "second": (-15, True, -10)}
"""By idempotency key: the amount, whether it fitted below the maximum, and the resulting number."""
COUNT, COUNT_MAX = -9, 15
"""The counter ends at COUNT, after one more increment with a packed id."""

Records = dict[tuple[str, str], Record]
"""By table and key."""


def write_together(deployment: Deployment, db: sync.Database, start_s: int) -> None:
    """Write what every node has."""
    for table in map(db.table, PLAIN_TABLES):
        table.batch_put([(key, key) for key in sorted(PERMANENT)], w=3)
        for key in (EXPIRED, EXTENDED):
            table.put(key, key, ttl=HOUR_S, w=3)
    documents = db.table("document")
    for key, ttl_s in ((EXPIRED, 3 * HOUR_S), (EXTENDED, HOUR_S), (EMPTIED, YEAR_S)):
        elements = documents.set(key, ttl=ttl_s)
        elements.add(key)
        elements.add("removed")
        elements.remove("removed")
    assert documents.touch(EXTENDED, ttl=YEAR_S)
    documents.set(EMPTIED, ttl=HOUR_S).remove(EMPTIED)
    send_increments(deployment, start_s)


def send_increments(deployment: Deployment, start_s: int) -> None:
    """Check the results of the increments, which are the same for a repeat."""
    packed = _pack_id("ledger", "counter", start_s)
    with _connect_grpc(deployment, "n2") as channel:
        for name, (amount, *result) in (INCREMENTS | {packed: (1, True, COUNT)}).items():
            request = strong_pb2.StrongIncrementRequest(
                table="ledger",
                key=b"counter",
                amount=amount,
                maximum=COUNT_MAX,
                operation_id=name,
                codec="msgpack",
            )
            response = strong_pb2_grpc.StrongKVStub(channel).Increment(request, timeout=TIMEOUT_S)
            assert [response.applied, response.value] == result, name


def send_attempts(deployment: Deployment, node: str, start_s: int) -> None:
    """Send one attempt of each retried put to `node`."""
    with _connect_grpc(deployment, node) as channel:
        for table in PLAIN_TABLES:
            puts = (RETRIED, _pack_id(table, RETRIED, start_s), 1), (KEYED, "request", 3)
            for key, name, hours in puts:
                request = kv_pb2.PutRequest(
                    table=table,
                    key=key.encode(),
                    value=msgpack.packb(key),
                    operation_id=name,
                    ttl_ms=hours * HOUR_S * 1000,
                    w=1,
                )
                kv_pb2_grpc.KVStub(channel).Put(request, timeout=TIMEOUT_S)


def touch_without_n1(db: sync.Database) -> None:
    for table in map(db.table, PLAIN_TABLES):
        for key, ttl in ((RETRIED, "never"), (KEYED, YEAR_S), (EXTENDED, YEAR_S)):
            assert table.touch(key, ttl=ttl)


def strip_store(store: Path, now_s: int) -> None:
    """Strip a stopped node's values. A node that restarts alone would not trust its clock."""
    with read_store(str(store)) as opened:
        rows = [(ItemKey(key), data) for key, data in opened.records()]
    engine, _ = open_engine(str(store), EngineOptions())
    with closing(engine):
        for key, data in rows:
            if table_of_key(key) in map(TABLE_IDS.get, PLAIN_TABLES):
                stripped = strip_expired(decode_record(data), now_s * 1000)
                engine.put(key, encode_record(stripped), None)
        while (group := engine.take_group()) is not None:
            group.run()
            engine.synced(group)


def is_merged(records: Records) -> bool:
    """Return whether a node has both attempts of the puts, and has stripped what has expired."""
    retried = ("cart", RETRIED), ("session", RETRIED), ("cart", KEYED)
    return all(len(records[item].values) == 2 for item in retried) and all(
        list_payloads(records[table, EXPIRED]) == [None] for table in PLAIN_TABLES
    )


def wait_for_records(
    deployment: Deployment, node: str, condition: Callable[[Records], bool]
) -> Records:
    """Return a running node's own records, once they meet the condition."""
    image, deadline_s = deployment.directory / "image", time.monotonic() + TIMEOUT_S
    while True:
        store = deployment.directory / "data" / node
        asyncio.run(take_image([deployment.find_pid(node)], store, image))
        if condition(records := read_records(image)):
            return records
        assert time.monotonic() < deadline_s, f"timed out; {node} has {records}"
        threading.Event().wait(2)  # Each image freezes its process.


def list_payloads(record: Record) -> list[str | None]:
    """Return the value under each dot of a plain record; None if it has no payload."""
    return [value.payload and msgpack.unpackb(value.payload) for value in record.values]


def read_records(store: Path) -> Records:
    """Return the records of a stopped node or an image."""
    names = {TABLE_IDS[name]: name for name in (*PLAIN_TABLES, "document")}
    with read_store(str(store)) as opened:
        rows = [(ItemKey(key), data) for key, data in opened.records()]
        assert opened.findings.problems == []
    return {
        (names[table_of_key(key)], parse_item_key(key)[2].decode()): decode_record(data)
        for key, data in rows
        if table_of_key(key) in names
    }


def _pack_id(table: str, key: str, time_s: int) -> str:
    operation = operation_id(time_s * 1000 << LOGICAL_BITS, 1, 1)
    return encode_operation(TABLE_IDS[table], key.encode(), b"", operation)


@contextmanager
def _connect_grpc(deployment: Deployment, node: str) -> Iterator[grpc.Channel]:
    address = f"127.0.0.1:{deployment.nodes[node]['grpc_port']}"
    with grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel:
        grpc.channel_ready_future(channel).result(TIMEOUT_S)
        yield channel
