"""Show which modules are worth compiling. Run it on the source, without arguments.

For each workload it counts the lines that the client, the nodes and the gateway execute. A module's
figure is its largest share of any of these. Unlike a time, a count leaves out system calls and C
libraries, which compiling does not speed up.

See design/performance.md#the-compiled-core.
"""

import asyncio
import re
import sys
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from types import FrameType
from typing import Any

import boto3

from dynamo.config import PRESETS, builtin
from dynamo_client import connect, sync
from dynamo_ddb.threaded import ThreadedGateway
from dynamo_node import Embedded, ThreadedCluster

ROOT = Path(__file__).resolve().parents[1]
KEYS = [f"key{number}" for number in range(40)]
VALUE = {"name": "tea" * 30, "count": 2}
TIMEOUTS: dict[str, Any] = {"timeout_ms": 60_000, "connect_timeout_ms": 60_000}
LINES_MIN = 1000
"""A thread that executes fewer lines in a workload was idle."""
NOTABLE_SHARE = 0.05
"""An interpreted module is listed from this share."""

Workloads = Iterator[tuple[str, Callable[[], object]]]


class LineCounter:
    """Counts the executed lines of this project, by thread and file."""

    def __init__(self) -> None:
        self.counts: defaultdict[int, Counter[str]] | None = None
        self._prefix = f"{ROOT}/"

    def on_call(self, frame: FrameType, event: str, argument: object) -> Any:
        if (threads := self.counts) is None:
            return None
        name = frame.f_code.co_filename.removeprefix(self._prefix)
        if name.startswith(("/", "<", ".", "tools")):
            return None
        counts = threads[threading.get_ident()]

        def on_line(*_: object) -> None:
            counts[name] += 1

        return on_line


def list_table_workloads(name: str, table: Any) -> Workloads:
    yield f"{name} put", lambda: [table.put("list", VALUE, sort_key=key) for key in KEYS]
    yield f"{name} batch_put", lambda: table.batch_put([(key, VALUE) for key in KEYS])
    yield f"{name} get", lambda: [table.get(key) for key in KEYS]
    yield f"{name} batch_get", lambda: table.batch_get(KEYS)
    yield f"{name} update", lambda: [table.update(key, lambda _: VALUE) for key in KEYS[:20]]
    yield f"{name} query", lambda: list(table.query("list"))


def list_gateway_workloads(endpoint: str) -> Workloads:
    keys = {"aws_access_key_id": "local", "aws_secret_access_key": "local"}
    aws = boto3.resource("dynamodb", endpoint_url=endpoint, region_name="us-east-1", **keys)
    table = aws.create_table(
        TableName="items",
        KeySchema=[{"AttributeName": "k", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "k", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
    yield "PutItem", lambda: [table.put_item(Item={"k": key, **VALUE}) for key in KEYS]
    yield "GetItem", lambda: [table.get_item(Key={"k": key}) for key in KEYS]
    add = {"UpdateExpression": "ADD n :n", "ExpressionAttributeValues": {":n": 1}}
    yield "UpdateItem", lambda: [table.update_item(Key={"k": key}, **add) for key in KEYS]
    yield (
        "Scan",
        lambda: table.scan(FilterExpression="n >= :n", ExpressionAttributeValues={":n": 1}),
    )


async def send_concurrently(seeds: str, reads: Any) -> None:
    async with connect(seeds, reads=reads, **TIMEOUTS) as db:
        for table in (db.table("session"), db.strong("ledger")):
            await asyncio.gather(*(table.put(key, VALUE) for key in KEYS))
            await asyncio.gather(*map(table.get, KEYS * 3))
            await table.batch_get(KEYS)


def list_workloads(directory: Path) -> Workloads:
    with sync.connect(Embedded(directory / "embedded", initial_partitions=4), **TIMEOUTS) as own:
        own.create_table("items", conflict_rule="lww")
        yield from list_table_workloads("embedded", own.table("items"))
        yield "large put", lambda: [own.table("items").put(key, "tea" * 9000) for key in KEYS]
        yield "checkpoint", own.close
    with sync.connect(Embedded(directory / "embedded"), reads="server", **TIMEOUTS) as own:
        yield "get from disk", lambda: [own.table("items").get(key) for key in KEYS]
    with ThreadedCluster(1) as cluster, ThreadedGateway(cluster.seeds, **TIMEOUTS) as gateway:
        yield from list_gateway_workloads(gateway.endpoint)
    with (
        ThreadedCluster(1, secure=True) as cluster,
        sync.connect(cluster.seeds, tls=cluster.tls, **TIMEOUTS) as db,
    ):
        yield from list_table_workloads("secured", db.table("session"))
    with ExitStack() as stack:
        config = replace(builtin(4), partitions=8, timing=PRESETS["wan"])
        cluster = stack.enter_context(ThreadedCluster(config=config))
        db = stack.enter_context(sync.connect(cluster.seeds, **TIMEOUTS))
        cart = db.table("cart")
        yield from list_table_workloads("siblings", cart)
        yield from list_table_workloads("strong", db.strong("ledger"))
        yield "put with a TTL", lambda: [cart.put(f"t{key}", 1, ttl="1h") for key in KEYS]
        yield "touch", lambda: [cart.touch(f"t{key}", ttl="2h") for key in KEYS]
        yield (
            "overwrite with a TTL",
            lambda: [db.table("session").put("k", 1, ttl="1h") for _ in KEYS],
        )
        yield "increment", lambda: [db.strong("ledger").increment("n") for _ in KEYS]
        yield "large set", lambda: [db.table("document").set("s").add(key * 99) for key in KEYS]
        yield "counter", lambda: [db.table("document").counter("k").add() for _ in KEYS]
        yield "concurrent", lambda: asyncio.run(send_concurrently(cluster.seeds, "client"))
        yield "coordinated", lambda: asyncio.run(send_concurrently(cluster.seeds, "server"))
        cluster.stop("n4")
        yield "put with a node down", lambda: [cart.put(key, VALUE) for key in KEYS]


def main() -> None:
    compiled = re.findall(r'^    "(.*\.py)",', (ROOT / "setup.py").read_text(), re.MULTILINE)
    counter, best = LineCounter(), dict.fromkeys(compiled, (0.0, ""))
    threading.settrace(counter.on_call)
    with TemporaryDirectory() as directory:
        for workload, run in list_workloads(Path(directory)):
            print(workload, file=sys.stderr)
            threads = counter.counts = defaultdict(Counter)
            sys.settrace(counter.on_call)
            run()
            sys.settrace(None)
            counter.counts = None
            for counts in [Counter(dict(each)) for each in list(threads.values())]:
                if (total := counts.total()) >= LINES_MIN:
                    for name, lines in counts.items():
                        best[name] = max(best.get(name, (0.0, "")), (lines / total, workload))
    for name, (share, workload) in sorted(best.items(), key=lambda entry: entry[1]):
        if name in compiled or share >= NOTABLE_SHARE:
            print(
                f"{share:7.2%} {'compiled' if name in compiled else 'source':8} {name} {workload}"
            )


if __name__ == "__main__":
    main()
