"""Measure the CPU cost of the protocol alone: three nodes in one process, without I/O.

Comparing the result with a real cluster's shows how much time goes to the network and the disk.
"""

import os
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from dynamo.config import builtin
from dynamo.messages.batch import BATCH_PUT, BatchPut
from dynamo.messages.kv import (
    GET,
    PUT,
    Get,
    Put,
    PutResponse,
)
from dynamo.messages.strong import ITEM_ID_SHIFT, STRONG_PUTS, StrongPuts, StrongResponse
from dynamo.model.types import NodeId, OperationId
from dynamo.records.record import OPERATIONS_MIN, operation_id
from dynamo.strong.register import ANY_VERSION
from dynamo.testing.cluster.in_memory import CART, WALL_MS, InMemoryCluster

BATCH_ITEMS = 100
REQUEST_ID = 1


class KernelCost(NamedTuple):
    """CPU microseconds per operation, summed over the three nodes."""

    put_us: float
    get_us: float
    batched_put_us: float
    """Per item, in batches of BATCH_ITEMS split by coordinator."""
    batched_strong_put_us: float
    """Likewise, for items whose coordinator has the promises of their last round."""


def measure(keys: int = 2000, rounds: int = 5, value_bytes: int = 1024) -> KernelCost:
    """Return the medians of `rounds` passes over all keys. Each put overwrites the previous one.

    The warm-up fills each record's retry window, so every measured put also evicts an operation id.
    """
    cluster, value = InMemoryCluster(builtin()), os.urandom(value_bytes)
    cluster.start_all()
    cluster.link_all()
    cluster.settle()
    names = [b"key-%d" % number for number in range(keys)]
    coordinators = {key: cluster.ring.preference_list(cluster.place(key)[0], 3)[0] for key in names}
    contexts: dict[bytes, bytes] = {}

    def call(node: NodeId, request: Put | Get | BatchPut) -> Any:
        cluster.ask(node, request)
        return cluster.answers.pop(REQUEST_ID)

    def new_operation() -> OperationId:
        return operation_id((WALL_MS + int(cluster.now_ms)) << 16, 7, cluster.next_id())

    def put_all() -> None:
        cluster.now_ms += 1000
        for key, node in coordinators.items():
            context = contexts.get(key)
            put = Put(PUT, REQUEST_ID, 1000, 1, CART, key, b"", context, value, new_operation(), 0)
            response = call(node, put)
            assert isinstance(response, PutResponse), f"put failed: {response}"
            contexts[key] = response.context

    def get_all() -> None:
        for key, node in coordinators.items():
            call(node, Get(GET, REQUEST_ID, 1000, 1, CART, key, b"", 0))

    def put_batches() -> None:
        cluster.now_ms += 1000
        for first in range(0, keys, BATCH_ITEMS):
            by_node: dict[NodeId, list[Any]] = {}
            for key in names[first : first + BATCH_ITEMS]:
                write = (key, b"", contexts[key], value, new_operation(), False, 0)
                by_node.setdefault(coordinators[key], []).append(write)
            for node, writes in by_node.items():
                batch = BatchPut(BATCH_PUT, REQUEST_ID, 1000, 1, CART, tuple(writes), 0)
                for write, response in zip(writes, call(node, batch).answers, strict=True):
                    assert isinstance(response, PutResponse), f"put failed: {response}"
                    contexts[write[0]] = response.context

    ledger = next(table for table in builtin().tables if table.is_strong).id
    proposers = {
        key: cluster.ring.preference_list(cluster.place(key, ledger)[0], 3)[0] for key in names
    }

    def put_strong_batches() -> None:
        cluster.now_ms += 1000
        for first in range(0, keys, BATCH_ITEMS):
            by_node: dict[NodeId, list[Any]] = {}
            for key in names[first : first + BATCH_ITEMS]:
                write = (key, b"", ANY_VERSION, value, new_operation(), 0)
                by_node.setdefault(proposers[key], []).append(write)
            for node, writes in by_node.items():
                batch = StrongPuts(STRONG_PUTS, REQUEST_ID, 1000, 1, ledger, tuple(writes))
                cluster.feed_message(node, batch)
                cluster.settle()
                for number in range(1, len(writes) + 1):
                    response = cluster.answers.pop(REQUEST_ID | number << ITEM_ID_SHIFT)
                    assert isinstance(response, StrongResponse), f"put failed: {response}"

    for _ in range(OPERATIONS_MIN + 2):
        put_all()
        put_strong_batches()
    return KernelCost(
        put_us=_median_cpu_us(put_all, rounds) / keys,
        get_us=_median_cpu_us(get_all, rounds) / keys,
        batched_put_us=_median_cpu_us(put_batches, rounds) / keys,
        batched_strong_put_us=_median_cpu_us(put_strong_batches, rounds) / keys,
    )


def _median_cpu_us(work: Callable[[], None], rounds: int) -> float:
    samples = []
    for _ in range(rounds):
        start = time.process_time()
        work()
        samples.append((time.process_time() - start) * 1e6)
    return sorted(samples)[rounds // 2]


if __name__ == "__main__":
    cost = measure()
    print(
        f"kernel only: {cost.put_us:.1f} us per put, {cost.get_us:.1f} us per get, "
        f"{cost.batched_put_us:.1f} us per put in batches of {BATCH_ITEMS}, "
        f"{cost.batched_strong_put_us:.1f} us per strong put in such batches"
    )
