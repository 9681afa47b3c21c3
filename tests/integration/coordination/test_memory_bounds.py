"""A node's memory stays bounded when a client stops reading or a peer stalls."""

import asyncio
import re
import socket
from collections.abc import AsyncIterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import pytest_asyncio
from drivers.frames_client import CLIENT, FramesClient, get, packed, put
from drivers.scraping import until_metrics
from drivers.verified_load import VerifiedLoad, wait_until_all_serve
from processes.cluster_process import ClusterProcess, until
from timing.polling import pause

from dynamo.messages.kv import REPLICA_GET, PutResponse, ReplicaGet
from dynamo.model.keys import item_key
from dynamo.model.types import ItemKey, TableId
from dynamo.records.codec import decode_record
from dynamo.records.record import siblings
from dynamo.ring.hashing import partition_of, token_of
from dynamo.wire import FrameEncoder, encode_hello
from dynamo_client import connect

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.asyncio(loop_scope="module"),
]

MIB = 1 << 20
VALUES, READS, CLIENTS = 8, 1000, 3
LINK_BYTES_MAX = 32 * MIB
AT_ONCE = 32 * MIB
"""One slice of a frame: 32 answers of a value of 1 MiB."""
COPIES = 2
"""A value on its way out: as it was read, and packed."""
SLACK = 48 * MIB
"""What the allocator keeps, and everything else."""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[ClusterProcess]:
    data = tmp_path_factory.mktemp("memory") / "data"
    async with ClusterProcess(data, 3, "--no-restart") as running:
        await wait_until_all_serve(running.seeds, 3)
        async with FramesClient(running.port) as client:
            for number in range(VALUES):
                value = bytes(MIB - 100)
                assert isinstance(await client.ask(put(b"large %d" % number, value)), PutResponse)
        pids = [running.pid(name) for name in running.names]
        yield running
        assert [running.pid(name) for name in running.names] == pids, "no node has died"


def rss_anon(pid: int) -> int:
    """Bytes of the process's own memory."""
    status = Path(f"/proc/{pid}/status").read_text()
    found = re.search(r"RssAnon:\s+(\d+) kB", status)
    assert found is not None
    return int(found[1]) * 1024


class MemorySampler:
    """Tracks each node's peak memory."""

    def __init__(self, cluster: ClusterProcess, *names: str) -> None:
        self._pids = {name: cluster.pid(name) for name in names}

    async def __aenter__(self) -> MemorySampler:
        self.first = {name: rss_anon(pid) for name, pid in self._pids.items()}
        self.peak = dict(self.first)
        self._task = asyncio.create_task(self._watch())
        return self

    async def __aexit__(self, *_: object) -> None:
        self._task.cancel()
        await asyncio.wait([self._task])

    def growth(self) -> dict[str, int]:
        return {name: self.peak[name] - self.first[name] for name in self.first}

    async def _watch(self) -> None:
        while True:
            for name, pid in self._pids.items():
                self.peak[name] = max(self.peak[name], rss_anon(pid))
            await pause()


def send_without_reading(stack: ExitStack, port: int, frame: bytes) -> None:
    client = socket.socket()
    stack.callback(client.close)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    client.connect(("127.0.0.1", port))
    client.sendall(encode_hello(CLIENT) + frame)


def frame_of(*messages: object) -> bytes:
    return b"".join(FrameEncoder().frames([*messages], False))  # type: ignore[list-item]


@pytest.mark.rotating
@pytest.mark.parametrize("kind", ["coordinated reads", "R=1", "replica reads"])
async def test_clients_that_never_read_are_cut_off(cluster: ClusterProcess, kind: str) -> None:
    """A thousand reads of 1 MiB in one frame, from each of three clients: 3 GiB of answers."""
    keys = [b"large %d" % (number % VALUES) for number in range(READS)]
    if kind == "replica reads":
        requests = [
            ReplicaGet(REPLICA_GET, number, item(key), None) for number, key in enumerate(keys)
        ]
    else:
        r = 1 if kind == "R=1" else 2
        requests = [get(key, r=r)._replace(id=number) for number, key in enumerate(keys)]
    frame = frame_of(*requests)
    before = len(_disconnect_reasons(cluster))
    async with MemorySampler(cluster, *cluster.names) as watch:
        with ExitStack() as stack:
            for _ in range(CLIENTS):
                send_without_reading(stack, cluster.port, frame)
            await until(
                lambda: len(_disconnect_reasons(cluster)) >= before + CLIENTS, "all are cut off"
            )
            await until_metrics(cluster.port, lambda m: m["dynamo_clients"] == 0, "they are gone")
        async with FramesClient(cluster.port) as client:
            assert isinstance(await client.ask(put(b"after", packed(1))), PutResponse)
    budget = CLIENTS * LINK_BYTES_MAX + COPIES * AT_ONCE + SLACK
    print({name: f"{grown / MIB:.0f} MiB" for name, grown in watch.growth().items()})
    assert max(watch.growth().values()) < budget


@pytest.mark.long
async def test_waiting_reads_share_their_records(cluster: ClusterProcess) -> None:
    """Both peers are frozen, so a thousand reads of eight large items wait for them."""
    requests = [get(b"large %d" % (n % VALUES), r=2)._replace(id=n) for n in range(READS)]
    async with MemorySampler(cluster, "n1") as watch:
        with ExitStack() as stack:
            await cluster.freeze("n2", "n3")
            try:
                send_without_reading(stack, cluster.port, frame_of(*requests))
                await until_metrics(
                    cluster.port, lambda m: m["dynamo_operations_in_flight"] >= 200, "they wait"
                )
                grown = rss_anon(cluster.pid("n1")) - watch.first["n1"]
            finally:
                cluster.thaw("n2", "n3")
            await until_metrics(cluster.port, lambda m: m["dynamo_clients"] == 0, "it is cut off")
    assert grown < SLACK
    assert watch.growth()["n1"] < LINK_BYTES_MAX + COPIES * AT_ONCE + SLACK


def _disconnect_reasons(cluster: ClusterProcess) -> list[str]:
    events = cluster.events("n1")
    reasons = [str(event["reason"]) for event in events if event["event"] == "client disconnected"]
    assert all(reason.startswith("silent for") for reason in reasons)
    return reasons


def item(key: bytes) -> ItemKey:
    table = TableId(1)
    return item_key(partition_of(token_of(table, key), 256), table, key, b"")


async def test_stalled_peer_is_disconnected(cluster: ClusterProcess) -> None:
    """Writes and reads at W=2 and R=2 go on without it; its links are cut; thawed, it is linked
    again and reads bring it up to date."""
    async with VerifiedLoad(cluster.seeds) as load, MemorySampler(cluster, "n1", "n2") as watch:
        await load.progress(100)
        await cluster.freeze("n3")
        try:
            await load.progress(200)
            async with connect(cluster.seeds) as db:
                cart = db.table("cart")
                for number in range(40):
                    await cart.put(f"meanwhile {number}", number)
                    assert (await cart.get(f"meanwhile {number}")).value == number
            await until(lambda: _lost(cluster, "n1") and _lost(cluster, "n2"), "links are cut")
            await load.progress(200)
        finally:
            cluster.thaw("n3")
        await wait_until_all_serve(cluster.seeds, 3)
        await load.stop()
        async with connect(cluster.seeds) as db:
            await load.verify(db)
            for number in range(40):
                item_ = await db.table("cart").get(f"meanwhile {number}", r=3)
                assert item_.value == number
        for number in range(40):
            await _until_held_by_n3(cluster, b"meanwhile %d" % number, packed(number))
    print({name: f"{grown / MIB:.0f} MiB" for name, grown in watch.growth().items()})
    assert max(watch.growth().values()) < LINK_BYTES_MAX + SLACK


def _lost(cluster: ClusterProcess, name: str) -> bool:
    """Return whether the node closed its link to n3 as idle or over budget."""
    lost = [e for e in cluster.events(name) if e["event"] == "peer lost" and e["peer"] == "n3"]
    return any("silent" in str(e["reason"]) or "budget" in str(e["reason"]) for e in lost)


async def _until_held_by_n3(cluster: ClusterProcess, key: bytes, value: bytes) -> None:
    """Wait until read repair has stored the value on n3."""
    async with FramesClient(cluster.port + 2) as client, asyncio.timeout(30):
        while True:
            answer = await client.ask(ReplicaGet(REPLICA_GET, 0, item(key), None))
            if answer.record is not None:
                payloads = [each.payload for each in siblings(decode_record(answer.record))]
                if payloads == [value]:
                    return
            await pause()
