"""`verify` and `recover` on damaged files, for data that has no other replica."""

import asyncio
import shutil
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from clusters.recovery_cluster import TIMEOUT_MS, Cluster, run_command, use_small_segments
from drivers.ddb_clients import create_client, create_table, wire
from processes.cluster_process import until

from dynamo.messages.strong import STRONG_PUT, StrongPut
from dynamo.model.keys import is_register_key, item_of_register, parse_item_key
from dynamo.model.types import ItemKey, NodeId
from dynamo.records.record import operation_id
from dynamo.repair.gc.stable_vectors import ALL_DOTS
from dynamo.repair.handoff.hints import hint_key
from dynamo.storage.offline import read_store
from dynamo.strong.register import NEVER, Verdict
from dynamo_client import KEEP, Action, Database, Field, Index
from dynamo_client.cli.commands.repair import repair
from dynamo_ddb.threaded import ThreadedGateway
from dynamo_node.recovery import quarantine
from dynamo_node.recovery.plan import load_plan, save_plan
from dynamo_node.recovery.reinstate import reinstate_registers
from dynamo_node.runtime.node import Node

pytestmark = [pytest.mark.integration, pytest.mark.slow]


KEYS = [f"key {number}" for number in range(18)]
SINGLE: dict[str, Any] = {"n": 1, "r": 1, "w": 1, "timeout_ms": TIMEOUT_MS}


@pytest.fixture(autouse=True)
def small_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    use_small_segments(monkeypatch)


def damage_header(root: Path) -> None:
    """Overwrite the first header page, and leave the marker that makes the next start verify."""
    with open(root / "table" / "data.mdb", "r+b") as file:
        file.write(b"\xff" * 64)
    (root / quarantine.SUSPECT_MARKER).write_text("data.mdb is damaged\n")


async def resize(cluster: Cluster, db: Database, n: int, *names: str) -> None:
    def is_settled() -> bool:
        topologies = [node.core.topology for node in cluster.nodes]
        is_agreed = len({each.epoch for each in topologies}) == 1
        return is_agreed and not (topologies[0].is_joint or topologies[0].schema.before)

    for name in names:
        quorums = {} if name in ("strong", "orders", "ddb") else {"r": n // 2 + 1, "w": n // 2 + 1}
        await db.alter_table(name, n=n, timeout_ms=TIMEOUT_MS, **quorums)
        await until(is_settled, f"{name} has n={n}", 60)


async def test_items_return_after_n_rose(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster, names = Cluster(tmp_path, 3), ("siblings", "lww", "crdt")
    async with cluster.running() as db:
        for name in names:
            await db.create_table(name, conflict_rule=name, **SINGLE)
        for key in KEYS:
            await db.table("siblings").put(key, 1)
            await db.table("lww").put(key, 1)
            await db.table("crdt").counter(key).add(5)
            await db.table("cart").put(key, 1, w=3)
        contexts = {key: (await db.table("siblings").get(key)).context for key in KEYS[::2]}
        lost_writer = cluster.nodes[2].kernel.state.identity.actor
    damage_header(tmp_path / "n3")
    async with cluster.running() as db:
        await resize(cluster, db, 3, *names)
        for key, context in contexts.items():
            await db.table("siblings").delete(key, context=context, w=3)
            await db.table("lww").delete(key, await db.table("lww").put(key, 2), w=3)
            await db.table("crdt").counter(key).add(1)
        for node in cluster.nodes:  # as after the collection of any tombstone of the lost disk
            repair_state = node.kernel.components.repair
            for tree in repair_state.trees.names():
                repair_state.stable_vectors.take(tree, {lost_writer: ALL_DOTS})
        await db.table("cart").put("flush", 1, w=3)
    assert run_command("recover", tmp_path / "n3") == 1, "the header was damaged"
    assert "skipped 18 records of cart: rebuilt from other replicas" in capsys.readouterr().out
    async with cluster.running() as db:
        assert (await repair(db, TIMEOUT_MS, lambda _: None)).status == 0
        for name in ("siblings", "lww"):
            assert [key for key in KEYS if (await db.table(name).get(key)).found] == KEYS[1::2]
        assert [await db.table("crdt").counter(key).get() for key in KEYS] == [6, 5] * 9


def list_registers(store: Path) -> list[ItemKey]:
    with read_store(str(store)) as source:
        keys = [ItemKey(key) for key, _ in source.records()]
    return [item_of_register(key) for key in keys if is_register_key(key)]


async def decide(node: Node, key: ItemKey) -> None:
    """Have a quorum accept an item's current state, as a read does if an owner is late."""
    operation = operation_id(node.wall_ms() << 16, 1, 1)
    put = StrongPut(STRONG_PUT, 0, 0, 0, *parse_item_key(key)[1:], NEVER, None, operation, False)
    assert (await node.call(put, TIMEOUT_MS, is_trusted=True)).verdict == Verdict.CONFLICT


async def wait_until_reinstated(root: Path) -> None:
    await until(lambda: load_plan(root) is None, "the node has carried out its plan", 60)


def use_dynamodb[T](cluster: Cluster, work: Callable[[Any], T]) -> Awaitable[T]:
    def run() -> T:
        with ThreadedGateway(cluster.local.seeds) as gateway:
            return work(create_client(gateway.endpoint))

    return asyncio.to_thread(run)


def fill_dynamodb(client: Any) -> None:
    for key in KEYS:
        client.put_item(TableName="ddb", Item=wire(pk=key))


async def test_strong_items_return_although_they_were_decided_absent(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster, root, names = Cluster(tmp_path, 3), tmp_path / "n3", ("strong", "orders", "ddb")
    async with cluster.running() as db:
        await db.create_table("strong", conflict_rule="strong", **SINGLE)
        await db.transactions.create_table("orders", indexes=[Index("by-tag", "tag")])
        await use_dynamodb(cluster, partial(create_table, TableName="ddb"))
        await resize(cluster, db, 1, "orders", "ddb")
        await use_dynamodb(cluster, fill_dynamodb)
        for key in KEYS:
            for value in range(3):
                await db.strong("strong").put(key, value)
            await db.transactions.table("orders").put(key, {"tag": "old"})
            await db.transactions.table("orders").put(key, {"tag": "new", "size": 1})
    damage_header(root)
    async with cluster.running() as db:
        await resize(cluster, db, 3, *names)
        assert not all([(await db.strong("strong").get(key)).found for key in KEYS])
        for key in KEYS[::2]:
            await db.strong("strong").put(key, 3)
            await db.strong("strong").delete(key)
        await db.transactions.sweep("orders")  # deletes the index rows of the missing items
        await db.transactions.create_index("orders", Index("by-size", Field("size", "number")))
        for key in list_registers(root / "damaged-1"):
            await decide(cluster.nodes[0], key)
    run_command("recover", root)
    output = capsys.readouterr().out
    assert "ONLY COPIES" not in output
    assert "the node reinstates the items of strong, tx.ddb, tx.orders" in output
    assert [path.name for path in root.glob("*ed-1")] == ["damaged-1"]
    async with cluster.running() as db:
        await wait_until_reinstated(root)
        found = [await db.strong("strong").get(key) for key in KEYS]
        assert [each.version for each in found] == [0, 3] * 9
        assert [each.value for each in found[1::2]] == [2] * 9
        for index, value in ("by-tag", "new"), ("by-size", 1):
            records = db.transactions.table("orders").query_index(index, value)
            assert sorted([each.key.decode() async for each in records]) == sorted(KEYS)
        scanned = await use_dynamodb(cluster, lambda client: client.scan(TableName="ddb"))
        assert sorted(item["pk"]["S"] for item in scanned["Items"]) == sorted(KEYS)
    assert [path.name for path in root.glob("*ed-1")] == ["recovered-1"]


async def test_items_that_a_transaction_found_missing_stay_in_quarantine_until_consent(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster, root = Cluster(tmp_path, 3), tmp_path / "n3"
    async with cluster.running() as db:
        await db.transactions.create_table("orders")
        await resize(cluster, db, 1, "orders")
        for key in KEYS:
            await db.transactions.table("orders").put(key, 1)
    damage_header(root)
    async with cluster.running() as db:
        await resize(cluster, db, 3, "orders")
        await cluster.wait_until_confirmed()
    run_command("recover", root)
    assert "ONLY COPIES" not in capsys.readouterr().out
    plan = load_plan(root)
    save_plan(root, None)  # so that the transaction comes first
    async with cluster.running() as db:
        table = db.transactions.table("orders")
        checks = [Action(table, key, lambda value: KEEP) for key in KEYS]
        await db.transactions.write([Action(table, "primary", lambda value: 1), *checks])
        await db.transactions.flush()
        await db.transactions.sweep("orders")
        save_plan(root, plan)
        await reinstate_registers(cluster.nodes[2], root)
        assert None in [await table.get(key) for key in KEYS]
        await cluster.wait_until_confirmed()
    assert [path.name for path in root.glob("*ed-1")] == ["damaged-1"]
    run_command("recover", root)
    assert "of tx.orders: these are the ONLY COPIES" in capsys.readouterr().out
    run_command("recover", root, "--despite-deletes")
    async with cluster.running() as db:
        await wait_until_reinstated(root)
        assert [await db.transactions.table("orders").get(key) for key in KEYS] == [1] * len(KEYS)
    assert [path.name for path in root.glob("*ed-1")] == ["recovered-1"]


async def test_only_copies_need_consent_once_tombstones_were_collected(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = Cluster(tmp_path, 3, tombstone_age_ms=300, exchange_interval_ms=200)
    async with cluster.running() as db:
        await db.create_table("lww", conflict_rule="lww", **SINGLE)
        state, table = cluster.nodes[0].kernel.state, db.view().by_name["lww"]
        await db.table("lww").put(b"key", "deleted")
        (owner,) = state.ring.preference_list(state.place(table.id, b"key", b"")[0], 1)
    damage_header(tmp_path / owner)
    async with cluster.running() as db:
        await resize(cluster, db, 3, "lww")
        await db.table("lww").delete(b"key", await db.table("lww").put(b"key", "newer"))
        await until(lambda: all(n.metrics.tombstones_removed for n in cluster.nodes), "collected")
    run_command("recover", tmp_path / owner)
    assert "1 records of lww: these are the ONLY COPIES" in capsys.readouterr().out
    for values in ([], ["deleted"]):
        async with cluster.running() as db:
            assert (await db.table("lww").get(b"key")).values == values
        run_command("recover", tmp_path / owner, "--despite-deletes")


async def test_verify_covers_every_kind_of_entry_and_every_worker(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster, root = Cluster(tmp_path, 1), tmp_path / "n1"
    async with cluster.running() as db:
        await db.create_table("metadata_canary", conflict_rule="strong", timeout_ms=TIMEOUT_MS)
        await db.strong("metadata_canary").put("key", "register_canary")
        await db.table("cart").put("key", "item_canary")
        assert (await db.change_members("workers", "n1", 2)).verdict == "won"
        node = cluster.nodes[0]
        item = node.kernel.state.place(node.tables()[0].id, b"key", b"")[1]
        node.engine.put(hint_key(NodeId("n2"), item), b"hint_canary", None)
    assert run_command("verify", tmp_path) == 1
    output = capsys.readouterr().out
    assert "checked 1 items, 1 strong items, 1 hints" in output
    assert f"{root / 'worker-1'}: MISSING" in output
    worker = root / "worker-1"
    shutil.copytree(root, worker, ignore=shutil.ignore_patterns("worker-*", "owner"))
    assert run_command("verify", tmp_path) == 0
    for store in (root, worker):
        file = store / "table" / "data.mdb"
        intact = file.read_bytes()
        for kind in (b"item", b"register", b"hint", b"metadata"):
            file.write_bytes(intact.replace(kind + b"_canary", kind + b"_damage"))
            assert run_command("verify", tmp_path) == 1, kind
            assert f"{store}: DAMAGED" in capsys.readouterr().out
        file.write_bytes(intact)
    for part in (root / "table", *root.glob("log-*")):
        shutil.rmtree(part) if part.is_dir() else part.unlink()
    assert run_command("verify", tmp_path) == 1
    assert f"{root}: MISSING" in capsys.readouterr().out
