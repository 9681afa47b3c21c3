"""With the gRPC page's channel settings, a frozen or killed node of four fails no call.

The nodes have distinct addresses, and require TLS and authorization.
"""

import asyncio
import os
import re
import runpy
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from uuid import uuid4

import grpc
import pytest
from drivers.grpc_examples import (
    EXAMPLES,
    LANGUAGES,
    ROOT,
    TIMEOUT_S,
    CallFailed,
    Example,
    Sender,
    build_example,
)
from processes.cluster_process import ClusterProcess

from dynamo.config import builtin
from dynamo.messages.batch import ANSWERS_BYTES_MAX, BATCH_BYTES_MAX
from dynamo_client import JSON, Database, Tls, connect
from dynamo_node.config.renderer import render
from dynamo_node.local.secure import root_files
from dynamo_protos import kv_pb2, kv_pb2_grpc, strong_pb2, strong_pb2_grpc
from dynamo_protos import transactions_pb2 as tx_pb2
from dynamo_protos.transactions_pb2_grpc import TransactionsStub

SOURCES = {
    "python": "grpc_cart.py",
    "js": "node/connect.mjs",
    "go": "go/cart/connect.go",
    "json": "service_config.json",
}
MIB = 1 << 20
LARGEST_BATCH = [MIB] * (BATCH_BYTES_MAX // MIB)
READ_ITEMS = ANSWERS_BYTES_MAX // MIB
"""So many of the largest values fit one response."""
CALLERS = 8

Step = Callable[[], Awaitable[None]]


@pytest.mark.parametrize("language", SOURCES)
def test_the_page_shows_or_links_the_code_that_is_tested(language: str) -> None:
    page = "".join((ROOT / f"docs/{part}/grpc.md").read_text() for part in ("guide", "reference"))
    blocks = re.findall(rf"(?ms)^```{language}\n(.*?)^```", page)
    source = (EXAMPLES / SOURCES[language]).read_text()
    assert blocks or f"(../examples/{SOURCES[language]})" in page
    assert not [block for block in blocks if block not in source]


class SecuredCluster(ClusterProcess):
    """No node is at 127.0.0.1, which every certificate lists."""

    HOSTS = ("127.0.0.2", "127.0.0.3", "127.0.0.4", "127.0.0.5")

    def __init__(self, data: Path) -> None:
        super().__init__(data, len(self.HOSTS), "--no-restart", "--secure")
        self.root = root_files(data)

    @property
    def seeds(self) -> str:
        return self._list_addresses(self.port)

    @property
    def grpc_nodes(self) -> str:
        return self._list_addresses(self.port + 100)

    def _list_addresses(self, port: int) -> str:
        return ",".join(f"{host}:{port + at}" for at, host in enumerate(self.HOSTS))

    def _cluster_options(self) -> tuple[str, ...]:
        config = builtin(len(self.HOSTS), str(self.data), self.port)
        nodes = tuple(replace(node, address=self.HOSTS[at]) for at, node in enumerate(config.nodes))
        file = self.data.with_suffix(".yml")
        file.write_text(render(replace(config, nodes=nodes)))
        return "--config", str(file)


@pytest.fixture(params=LANGUAGES)
def example(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Example:
    return build_example(request.param, tmp_path_factory.getbasetemp())


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[SecuredCluster]:
    async with SecuredCluster(tmp_path / "data") as cluster:
        yield cluster


@pytest.fixture
async def db(cluster: SecuredCluster) -> AsyncIterator[Database]:
    async with connect(cluster.seeds, tls=cluster.root, timeout_ms=1000 * TIMEOUT_S) as db:
        yield db


async def run_through_faults(cluster: ClusterProcess, step: Step) -> None:
    """Repeat `step`, which has enough calls to reach every node, while n1 fails and recovers.

    A client that checks all certificates against its first address has no other node.
    """
    await step()
    await asyncio.gather(step(), cluster.freeze("n1"))
    await step()
    cluster.thaw("n1")  # It now runs the attempts that were repeated elsewhere.
    await step()
    await kill_during(cluster, step)
    await step()


async def kill_during(cluster: ClusterProcess, step: Step) -> None:
    await cluster.freeze("n1")  # so that it dies with calls in flight
    running = asyncio.ensure_future(step())
    await asyncio.wait([running], timeout=0.2)
    cluster.kill("n1")
    await running


@pytest.mark.slow
@pytest.mark.integration
async def test_the_cart(example: Example, cluster: SecuredCluster, db: Database) -> None:
    async def add_products() -> None:
        for _ in cluster.names:
            cart.append(f"product-{len(cart):03}")
            assert cart[-1] in await ask(cart[-1])

    carts, cart = db.table("cart", codec=JSON), ["apples", "pears"]
    for sibling in cart:
        await carts.put("erin", [sibling], w=3)
    command = [*example.toolchain.cart, cluster.grpc_nodes, "erin"]
    async with example.start(command, cluster.root.environment()) as ask:
        await run_through_faults(cluster, add_products)
    item = await carts.get("erin", r=3)
    assert sorted(set().union(*item.values)) == cart
    assert cart in item.values
    assert item.expires_at is not None


async def write_batch(sender: Sender, sizes: list[int]) -> dict[bytes, bytes]:
    """Write new items whose values have these sizes, and return them."""
    items = {uuid4().bytes: os.urandom(size) for size in sizes}
    request = kv_pb2.BatchPutRequest(table="cart")
    for key, value in items.items():
        request.writes.add(key=key, value=value, operation_id=str(uuid4()))
    (response,) = await sender.call("BatchPut", request.SerializeToString())
    results = kv_pb2.BatchPutResponse.FromString(response).results
    assert not [each.failure for each in results if each.HasField("failure")]
    return items


async def check_items(sender: Sender, items: dict[bytes, bytes]) -> None:
    """Read the items in the largest batches. Each must have its value once, without a sibling."""
    for start in range(0, len(items), READ_ITEMS):
        keys = list(items)[start : start + READ_ITEMS]
        request = kv_pb2.BatchGetRequest(table="cart", items=[{"key": key} for key in keys])
        (response,) = await sender.call("BatchGet", request.SerializeToString())
        results = kv_pb2.BatchGetResponse.FromString(response).results
        assert not [each.failure for each in results if each.HasField("failure")]
        found = [hash(value) for each in results for value in each.item.values]
        assert found == [hash(items[key]) for key in keys]


@pytest.mark.slow
@pytest.mark.integration
@pytest.mark.long
async def test_the_largest_requests_with_an_access_key(
    example: Example, cluster: SecuredCluster, db: Database
) -> None:
    await db.security.create_role("shop")
    await db.security.grant("shop", "write", "cart")
    await db.security.create_user("erin", roles=["shop"])
    key = (await db.security.create_key("erin")).reveal()
    variables = Tls(cluster.root.ca).environment() | {"DYNAMO_ACCESS_KEY": key}
    items: dict[bytes, bytes] = {}

    async def write_to_each_node(sizes: list[int]) -> None:
        for _ in cluster.names:
            items.update(await write_batch(sender, sizes))

    async with example.connect(cluster.grpc_nodes, variables) as sender:
        forbidden = kv_pb2.GetRequest(table="session", key=b"erin")
        with pytest.raises(CallFailed, match=r"^PERMISSION_DENIED"):
            await sender.call("Get", forbidden.SerializeToString())
        await write_to_each_node([1])
        await cluster.freeze("n1")
        await write_to_each_node(LARGEST_BATCH)
        cluster.thaw("n1")
        await check_items(sender, items)
        items.clear()
        await kill_during(cluster, lambda: write_to_each_node([MIB]))
        await check_items(sender, items)


def write_each_kind(channel: grpc.Channel, key: bytes, count: int) -> None:
    """Make the `count`th write of each kind to `key`, and check that each took effect once."""
    kv, strong = kv_pb2_grpc.KVStub(channel), strong_pb2_grpc.StrongKVStub(channel)

    def write(method, request_type, table: str, **fields):
        request = request_type(table=table, key=key, operation_id=str(uuid4()), **fields)
        return method(request, timeout=TIMEOUT_S)

    write(kv.Change, kv_pb2.ChangeRequest, "document", count=1)
    counter = kv.Get(kv_pb2.GetRequest(table="document", key=key), timeout=TIMEOUT_S)
    assert counter.fields[0].counter <= count
    added = write(strong.Increment, strong_pb2.StrongIncrementRequest, "ledger", codec="json")
    assert added.value == count
    write(kv.Put, kv_pb2.PutRequest, "cart", value=b"1")
    write(kv.Delete, kv_pb2.DeleteRequest, "cart")
    action = tx_pb2.TxAction(
        item=tx_pb2.TxKey(table="orders", key=key, sort_key=b"%d" % count),
        put=tx_pb2.TxValue(int_value=count),
        if_exists=False,
    )
    transaction = tx_pb2.TxWriteRequest(actions=[action], token=str(uuid4()))
    assert TransactionsStub(channel).Write(transaction, timeout=TIMEOUT_S).committed


@pytest.mark.slow
@pytest.mark.integration
@pytest.mark.long
async def test_concurrent_writes_of_each_kind_take_effect_once(
    cluster: SecuredCluster, db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in cluster.root.environment().items():
        monkeypatch.setenv(name, value)
    example = runpy.run_path(str(EXAMPLES / "grpc_cart.py"))
    keys, count = [b"key-%d" % number for number in range(CALLERS)], 0

    async def step() -> None:
        nonlocal count
        count += 1
        calls = [threads.submit(write_each_kind, channel, key, count) for key in keys]
        await asyncio.gather(*map(asyncio.wrap_future, calls))

    await db.transactions.create_table("orders")
    with ThreadPoolExecutor(CALLERS) as threads, example["connect"](cluster.grpc_nodes) as channel:
        await run_through_faults(cluster, step)
        for key in keys:
            request = kv_pb2.GetRequest(table="document", key=key, r=3)
            counter = kv_pb2_grpc.KVStub(channel).Get(request, timeout=TIMEOUT_S)
            assert counter.fields[0].counter == count
