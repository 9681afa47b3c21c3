"""P5 and P7: one table of situations, run through every way to read (`read_paths.py`)."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from drivers.read_paths import READ_PATHS, ReadPath
from fakes.cluster import FakeCluster, fake_cluster, linked, noticed
from mutations.request_rules import expect_detection
from plugins.compiled_build import patches_core

from dynamo.coordination.peers import Peers
from dynamo.messages.anti_entropy import READ_SKETCH
from dynamo.messages.batch import REPLICA_PUTS
from dynamo.messages.kv import REFILL_SCAN, REGISTER_SCAN, REPLICA_PUT, REPLICA_SCAN
from dynamo.messages.passes import COMPARE_PASS, FETCH_ITEMS, PULL_ITEMS
from dynamo.messages.register_reads import REGISTER_GETS
from dynamo.messages.strong import ACCEPT_BATCH, ACCEPT_REQUEST
from dynamo.ring.hashing import partition_of, token_of
from dynamo_client import Database, InvalidRequest, UnknownTable, connect
from dynamo_client._requests import quorum_read
from dynamo_client._requests.batch import scattered_read
from dynamo_client._requests.first_round import NOT_SENT, FirstRound
from dynamo_node import Embedded

KEYS = [f"k{number}" for number in range(60)]
WRITES = {REPLICA_PUT, REPLICA_PUTS}
SCANS = {REPLICA_SCAN, REFILL_SCAN, REGISTER_SCAN}
PASSES = {COMPARE_PASS, PULL_ITEMS, FETCH_ITEMS, READ_SKETCH}
TABLES = ("cart", "ledger")

Situation = Callable[[Database, str], Awaitable[None]]
"""What another process does to a table after the reader has begun to use it."""


async def change_nothing(db: Database, table: str) -> None:
    """The cluster has a stale owner in every situation."""


async def raise_n(db: Database, table: str) -> None:
    await db.alter_table(table, n=5, **({} if table == "ledger" else {"r": 2, "w": 4}))


async def lower_n(db: Database, table: str) -> None:
    await db.alter_table(table, n=1, **({} if table == "ledger" else {"r": 1, "w": 1}))


async def remove_member(db: Database, table: str) -> None:
    response = await db.change_members("leave", db.view().rings.members[-1])
    if response.verdict != "won":
        raise InvalidRequest(str(response))


async def drop_table(db: Database, table: str) -> None:
    with pytest.MonkeyPatch.context() as patch:  # another process cannot reach this one's caches
        patch.setattr("dynamo_client.database.invalidate_table", lambda _: None)
        await db.drop_table(table)


REPLICA_CHANGES = raise_n, lower_n, remove_member
SITUATIONS = change_nothing, *REPLICA_CHANGES, drop_table
QUICK_PATHS = ("single", "grouped", "batched")
PATHS = [pytest.param(it, marks=() if it in QUICK_PATHS else pytest.mark.slow) for it in READ_PATHS]


async def fill(db: Database, name: str) -> None:
    await READ_PATHS["batched"].open(db, name).batch_put([(key, key) for key in KEYS])


@asynccontextmanager
async def stale_cluster(name: str) -> AsyncIterator[FakeCluster]:
    """Five nodes, of which n1 missed every write. Nothing is copied, so a change never ends."""
    async with fake_cluster(5, sloppy=False) as cluster:
        send, lost = cluster.send, SCANS | PASSES
        missed = {ACCEPT_BATCH, ACCEPT_REQUEST}

        def send_unless_lost(source: Any, to: Any, message: Any) -> None:
            if message[0] not in lost and not (to == "n1" and message[0] in missed | WRITES):
                send(source, to, message)

        cluster.send = send_unless_lost
        await cluster["n1"].refuse_clients()
        async with connect(cluster.seeds) as db:
            await linked(db, "n2", "n3", "n4", "n5")
            await fill(db, name)
        cluster.settle()
        lost |= WRITES
        missed.clear()
        await cluster["n1"].start()
        yield cluster


@asynccontextmanager
async def connect_pair(path: ReadPath, name: str, directory: Path) -> AsyncIterator[Any]:
    """Yield an administrator, and a reader that asks the stale and the new owners if it may."""
    if path.is_embedded:
        async with connect(store := Embedded(directory)) as admin:
            await fill(admin, name)
            async with path.connect(store) as reader:
                yield admin, reader
        return
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(scattered_read, "_rank", lambda peer: peer.node)
        patch.setattr(quorum_read, "_score", lambda peer: peer.node)
        if path.on_server:
            patch.setattr(Peers, "by_preference", lambda it, nodes, _: sorted(it.up & {*nodes}))
        async with stale_cluster(name) as cluster:
            reached = ["n1", "n2", "n3"][: 1 if path.on_server else 2 if name == "cart" else 3]
            for node in sorted(cluster.nodes.keys() - reached):
                await cluster[node].refuse_clients()
            async with connect(cluster.seeds) as admin, path.connect(cluster.seeds) as reader:
                await linked(getattr(reader, "_database", reader), *reached)
                yield admin, reader


def find_owners(db: Database, name: str, key: str, n: int) -> frozenset[str]:
    ring, token = db.view().ring, token_of(db.view().table(name).id, key.encode())
    return frozenset(ring.preference_list(partition_of(token, ring.partitions), n))


def list_hidden(db: Database, name: str) -> list[str]:
    """Return the keys that n1 and n2 both lack, so that they agree on a wrong answer."""
    return [key for key in KEYS if "n2" not in find_owners(db, name, key, 3)]


async def catch_up(reader: Any, admin: Database) -> None:
    await admin.tables()
    while getattr(reader, "_database", reader).view().ring.epoch < admin.view().ring.epoch:
        await (reader.tables() if type(reader) is Database else asyncio.to_thread(reader.tables))


@pytest.mark.rotating(30)
@pytest.mark.parametrize("way", PATHS)
@pytest.mark.parametrize("situation", SITUATIONS)
@pytest.mark.parametrize("name", TABLES)
async def test_every_path(tmp_path: Path, name: str, situation: Situation, way: str) -> None:
    path = READ_PATHS[way]
    async with connect_pair(path, name, tmp_path) as (admin, reader):
        table, hidden = path.open(reader, name), list_hidden(admin, name)
        assert await path.read(table, hidden[:1]) == hidden[:1]  # a path may remember this read
        if path.is_embedded and situation in REPLICA_CHANGES:
            with pytest.raises(InvalidRequest):  # so its one copy stays a quorum
                await situation(admin, name)
        else:
            await situation(admin, name)
        await catch_up(reader, admin)
        for keys in filter(None, (hidden[:1], hidden[1:], sorted({*KEYS} - {*hidden}))):
            found = None
            with suppress(UnknownTable):
                found = await path.read(table, keys)
            assert found == (None if situation is drop_table else keys)


@pytest.mark.rotating(6)
@pytest.mark.slow
@pytest.mark.parametrize("way", READ_PATHS)
@pytest.mark.parametrize("name", TABLES)
@patches_core
async def test_each_path_is_really_taken(
    tmp_path: Path, name: str, way: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    method = READ_PATHS[way].strong if name == "ledger" else READ_PATHS[way].plain
    original, calls = getattr(*method), []
    monkeypatch.setattr(
        *method, lambda *given, **named: calls.append(None) or original(*given, **named)
    )
    await test_every_path(tmp_path, name, change_nothing, way)
    assert calls


@pytest.mark.slow
async def test_a_blocking_get_does_not_reuse_the_quorum_of_another_table(tmp_path: Path) -> None:
    async with connect_pair(READ_PATHS["blocking"], "cart", tmp_path) as (admin, reader):
        await admin.create_table("settled", n=4, r=2, w=3)
        await admin.alter_table("cart", n=4, r=2, w=4)  # the same N, R and W until it has settled
        await catch_up(reader, admin)
        twins = {find_owners(admin, "settled", key, 4): key for key in KEYS}

        def get_after_twin(key: str) -> object:
            reader.table("settled").get(twins.get(find_owners(admin, "cart", key, 4), key))
            return reader.table("cart").get(key).get()

        keys = list_hidden(admin, "cart")
        assert await asyncio.to_thread(list, map(get_after_twin, keys)) == keys


@pytest.mark.slow
@pytest.mark.parametrize("change", [change_nothing, *REPLICA_CHANGES])
async def test_a_scan_does_not_get_the_expiry_from_before_a_touch(change: Situation) -> None:
    async with stale_cluster("ledger") as cluster, connect(cluster.seeds) as db:
        await linked(db)
        ledger, send = db.strong("ledger"), cluster.send
        keys = list_hidden(db, "ledger")
        await asyncio.gather(*(ledger.put(key, key, ttl="1h") for key in keys))
        cluster.settle()
        await cluster["n1"].refuse_clients()
        await noticed(db, cluster["n1"])
        cluster.send = lambda source, to, message: to == "n1" or send(source, to, message)
        await asyncio.gather(*(ledger.touch(key, ttl="never") for key in keys))
        cluster.send = send
        await cluster["n1"].start()
        await change(db, "ledger")
        cluster.settle()
        async with connect(cluster.seeds) as reader:
            await linked(reader)
            entries = {each.key.decode(): each async for each in reader.strong("ledger").scan()}
            assert [entries[key].expires_at for key in keys] == [None] * len(keys)


@pytest.mark.rotating(2)
@pytest.mark.slow
@pytest.mark.parametrize("way", QUICK_PATHS)
@pytest.mark.parametrize("change", REPLICA_CHANGES)
async def test_a_change_suspends_direct_strong_reads(change: Situation, way: str) -> None:
    async with stale_cluster("ledger") as cluster, connect(cluster.seeds) as db:
        await linked(db)
        await change(db, "ledger")
        cluster.settle()
        await db.tables()
        assert await READ_PATHS[way].read(db.strong("ledger"), KEYS) == KEYS
        assert not cluster.requests(REGISTER_GETS)


@pytest.fixture
def restarted_rounds(monkeypatch: pytest.MonkeyPatch) -> None:
    """Restart a first round that a timer or a late response has interrupted.

    It would otherwise continue with its owners, and time out if a mutation has chosen too few.
    """
    monkeypatch.setattr(FirstRound, "_continue_read", lambda *_: NOT_SENT)


@pytest.mark.rotating(4)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("mutations", "name", "situation", "way"),
    [
        (["one replica is trusted"], "cart", change_nothing, "server batch"),
        (["scattered reads trust one owner"], "cart", change_nothing, "grouped"),
        (["scattered reads trust one owner"], "cart", change_nothing, "batched"),
        (["plain quorums ignore a move"], "cart", remove_member, "batched"),
        *(
            (["quorums ignore a change of N"], "cart", raise_n, way)
            for way, path in READ_PATHS.items()
            if not path.is_embedded
        ),
        *(
            (["quorums ignore a move"], "cart", remove_member, way)
            for way in ("single", "batched", "blocking", "server")
        ),
        (["plain quorums ignore a change of N"], "cart", raise_n, "server batch"),
        (["plain quorums ignore a move"], "cart", remove_member, "server batch"),
        (["first rounds ignore the quorum"], "cart", raise_n, "blocking"),
        (
            ["first rounds ignore the quorum", "first rounds ignore further owners"],
            "cart",
            remove_member,
            "blocking",
        ),
        (["caches ignore a new epoch"], "cart", drop_table, "cached"),
        (["caches ignore a new epoch"], "ledger", drop_table, "cached blocking"),
    ],
)
@pytest.mark.usefixtures("restarted_rounds")
@patches_core
async def test_the_table_detects_a_mutation(
    tmp_path: Path, mutations: list[str], name: str, situation: Situation, way: str
) -> None:
    with expect_detection(*mutations):
        await test_every_path(tmp_path, name, situation, way)


@pytest.mark.slow
@pytest.mark.usefixtures("restarted_rounds")
@patches_core
async def test_the_other_tests_detect_their_mutations(tmp_path: Path) -> None:
    with expect_detection("strong reads ignore a change"):
        await test_a_change_suspends_direct_strong_reads(remove_member, "batched")
    with expect_detection("first rounds share a quorum between tables"):
        await test_a_blocking_get_does_not_reuse_the_quorum_of_another_table(tmp_path)
