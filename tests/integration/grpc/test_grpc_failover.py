"""With the gRPC page's channel settings, a frozen or killed node of four fails no call."""

import asyncio
import re
import runpy
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path
from uuid import uuid4

import grpc
import pytest
from cluster_process import DEADLINE_S, ENVIRONMENT, ClusterProcess

from dynamo_client import JSON, connect
from dynamo_protos import kv_pb2, kv_pb2_grpc, strong_pb2, strong_pb2_grpc
from dynamo_protos import transactions_pb2 as tx_pb2
from dynamo_protos.transactions_pb2_grpc import TransactionsStub

ROOT = Path(__file__).parents[3]
EXAMPLES = ROOT / "docs/examples"
SOURCES = {
    "python": "grpc_cart.py",
    "js": "node/cart.mjs",
    "go": "go/cart/main.go",
    "json": "service_config.json",
}
BUILDS = {
    "go": ("go generate && go build -o bin/cart ./cart", ["bin/cart"]),
    "node": ("npm install --silent --ignore-scripts --no-audit", ["node", "cart.mjs"]),
}
TIMEOUT_S = 15
"""The page's deadline."""
CALLERS = 8

Step = Callable[[], Awaitable[None]]


@pytest.mark.parametrize("language", SOURCES)
def test_the_page_shows_or_links_the_code_that_is_tested(language: str) -> None:
    page = "".join((ROOT / f"docs/{part}/grpc.md").read_text() for part in ("guide", "reference"))
    blocks = re.findall(rf"(?ms)^```{language}\n(.*?)^```", page)
    source = (EXAMPLES / SOURCES[language]).read_text()
    assert blocks or f"(../examples/{SOURCES[language]})" in page
    assert not [block for block in blocks if block not in source]


def list_addresses(cluster: ClusterProcess) -> str:
    return ",".join(f"127.0.0.1:{cluster.port + 100 + at}" for at in range(len(cluster.names)))


async def run_through_faults(cluster: ClusterProcess, step: Step) -> None:
    """Repeat `step`, which has enough calls to reach every node, while n2 fails and recovers."""
    await step()
    await asyncio.gather(step(), cluster.freeze("n2"))
    await step()
    cluster.thaw("n2")  # It now runs the attempts that were repeated elsewhere.
    await step()
    await cluster.freeze("n2")  # so that it dies with calls in flight
    running = asyncio.ensure_future(step())
    await asyncio.wait([running], timeout=0.2)
    cluster.kill("n2")
    await running
    await step()


@asynccontextmanager
async def start_cart(
    command: list[str], cwd: Path, cluster: ClusterProcess, cart: list[str]
) -> AsyncIterator[Step]:
    """Run a cart program, and yield a step that sends it four products and lists them in `cart`."""
    process = await asyncio.create_subprocess_exec(
        *command,
        list_addresses(cluster),
        "erin",
        cwd=cwd,
        env=ENVIRONMENT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )

    async def add_products() -> None:
        for _ in range(4):
            cart.append(f"product-{len(cart):03}")
            process.stdin.write(f"{cart[-1]}\n".encode())
            line = await asyncio.wait_for(process.stdout.readline(), DEADLINE_S)
            assert line, "the program failed; see its stderr"
            assert cart[-1] in line.decode().split()

    try:
        yield add_products
        process.stdin.close()
        assert await asyncio.wait_for(process.wait(), DEADLINE_S) == 0
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()


async def check_cart_program(command: list[str], cwd: Path, data: Path) -> None:
    async with (
        ClusterProcess(data, 4, "--no-restart") as cluster,
        connect(cluster.seeds, timeout_ms=1000 * TIMEOUT_S) as db,
    ):
        carts, cart = db.table("cart", codec=JSON), ["apples", "pears"]
        for sibling in cart:
            await carts.put("erin", [sibling], w=3)
        async with start_cart(command, cwd, cluster, cart) as step:
            await run_through_faults(cluster, step)
        item = await carts.get("erin", r=3)
        assert sorted(set().union(*item.values)) == cart
        assert cart in item.values
        assert item.expires_at is not None


@pytest.mark.slow
@pytest.mark.integration
async def test_the_cart_in_python(tmp_path: Path) -> None:
    await check_cart_program([sys.executable, "grpc_cart.py"], EXAMPLES, tmp_path / "data")


@pytest.mark.slow
@pytest.mark.integration
@pytest.mark.long
@pytest.mark.external
@pytest.mark.parametrize("language", BUILDS)
async def test_the_cart_in_another_language(language: str, tmp_path: Path) -> None:
    if shutil.which(language) is None:
        pytest.skip(f"{language} is not on PATH")
    build, command = BUILDS[language]
    folder = shutil.copytree(EXAMPLES, tmp_path / "docs/examples") / language
    (tmp_path / "protos").symlink_to(ROOT / "protos")
    environment = {**ENVIRONMENT, "PROTOC": f"{sys.executable} -m grpc_tools.protoc"}
    await asyncio.to_thread(
        subprocess.run, ["sh", "-c", build], cwd=folder, env=environment, check=True, timeout=600
    )
    await check_cart_program(command, folder, tmp_path / "data")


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
async def test_concurrent_writes_of_each_kind_take_effect_once(tmp_path: Path) -> None:
    example = runpy.run_path(str(EXAMPLES / "grpc_cart.py"))
    keys, count = [b"key-%d" % number for number in range(CALLERS)], 0

    async def step() -> None:
        nonlocal count
        count += 1
        calls = [threads.submit(write_each_kind, channel, key, count) for key in keys]
        await asyncio.gather(*map(asyncio.wrap_future, calls))

    async with (
        ClusterProcess(tmp_path / "data", 4, "--no-restart") as cluster,
        connect(cluster.seeds, timeout_ms=1000 * TIMEOUT_S) as db,
    ):
        await db.transactions.create_table("orders")
        with (
            ThreadPoolExecutor(CALLERS) as threads,
            example["connect"](list_addresses(cluster)) as channel,
        ):
            await run_through_faults(cluster, step)
            for key in keys:
                request = kv_pb2.GetRequest(table="document", key=key, r=3)
                counter = kv_pb2_grpc.KVStub(channel).Get(request, timeout=TIMEOUT_S)
                assert counter.fields[0].counter == count
