"""A node that returns is sent each missed write once, and anti-entropy waits only so long."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from dataclasses import replace
from itertools import batched
from typing import Any, NamedTuple

import pytest
from simulator.older_protocols import Releases
from simulator.simulated_loop import Simulation
from simulator.stale_reads import cut_off

from dynamo.config import TableConfig
from dynamo.limits import NodeLimits, Timing
from dynamo.messages.registry import SPECS
from dynamo.model.types import TableId
from dynamo.protocol import PROTOCOL_MIN
from dynamo.repair.handoff import delivery
from dynamo.repair.passes import backlog
from dynamo.repair.passes.backlog import LocalBacklog
from dynamo.repair.passes.service import Passes
from dynamo.testing.cluster.network import Connection, Messages
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database, connect

pytestmark = pytest.mark.slow

LWW = TableConfig("items", TableId(1), 3, 2, 2, "lww")
TABLES = {
    "lww": LWW,
    "siblings": replace(LWW, conflict_rule="siblings"),
    "strong": replace(LWW, conflict_rule="strong", sloppy=False),
    "transactional": replace(LWW, name="unused"),
}
SHAPE = ScenarioConfig(nodes=5, spares=0, partitions=16, timing=Timing())
KEYS = [f"k{number}" for number in range(800)]
OLD, NEW = "<old value>", "<new value>"
"""Each value contains one, so that a copy is found in any kind of message."""
RETURNING = "n3"
DELAY_MS = 30.0
"""Of the returning node's links. Delivery then outlasts the delay of the first pass."""
TRANSFERS_MAX = 1.2

Fault = Callable[[Simulation], AbstractAsyncContextManager[None]]
"""Begins before the node starts, and lasts until the node has every write."""


class Cost(NamedTuple):
    transfers: float
    """Values sent between any nodes, for each write that the node has missed."""
    compared_keys: int


@asynccontextmanager
async def no_fault(simulation: Simulation) -> Any:
    yield


def count_values(message: object) -> int:
    if isinstance(message, bytes):
        return message.count(OLD.encode()) + message.count(NEW.encode())
    return sum(map(count_values, message)) if isinstance(message, tuple) else 0


@contextmanager
def count_transfers(simulation: Simulation) -> Iterator[Counter[str]]:
    sent: Counter[str] = Counter()
    send, nodes = Connection.send, simulation.cluster.machines.keys()

    def count(link: Connection, side: int, messages: Messages, reliable: bool = False) -> None:
        if nodes >= set(link.names):
            for message in messages:
                if values := count_values(message):
                    name = SPECS[message[0]].message_type.__name__
                    sent[f"{name} from {link.names[side]}"] += values
        send(link, side, messages, reliable=reliable)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Connection, "send", count)
        yield sent


def find_kernel(simulation: Simulation, node: str = RETURNING) -> Any:
    process = simulation.cluster.machines[node].process
    return process and process.kernel


def count_new_values(simulation: Simulation, node: str) -> int:
    """Count the records and registers in a node's own store that have the new value."""
    kernel = find_kernel(simulation, node)
    rows = kernel.state.store.scan(b"", b"\xff" * 6, 1 << 30) if kernel else []
    return sum(NEW.encode() in record for _, record in rows)


async def write_all(db: Database, kind: str, value: str) -> None:
    openers: dict[str, Any] = {"strong": db.strong, "transactional": db.transactions.table}
    table = openers.get(kind, db.table)("items")
    for keys in batched(KEYS, 50, strict=False):
        writes = [(key, {"value": value}) for key in keys]
        results = await table.batch_put(writes, timeout_ms=10_000)
        assert not any(isinstance(result, Exception) for result in results)


async def miss_writes(simulation: Simulation, db: Database, kind: str) -> int:
    """Overwrite every item while the node is down. Return how many of them it owns."""
    cluster = simulation.cluster
    if kind == "transactional":
        await db.transactions.create_table("items")
    if kind != "siblings":  # A put without a context would keep the old value.
        await write_all(db, kind, OLD)
    await simulation.passing(200)
    cluster.machines[RETURNING].stop()
    await simulation.until(lambda: not find_kernel(simulation))
    cluster.machines[RETURNING].is_dead = True
    await write_all(db, kind, NEW)
    await simulation.passing(200)
    for node in cluster.machines.keys() - {RETURNING}:
        cluster.network.route(node, RETURNING).wan_ms = DELAY_MS
        cluster.network.route(RETURNING, node).wan_ms = DELAY_MS
    return 3 * len(KEYS) - sum(count_new_values(simulation, node) for node in cluster.machines)


def start_again(simulation: Simulation) -> None:
    machine = simulation.cluster.machines[RETURNING]
    machine.is_dead = False
    machine.start()


def measure_return(
    kind: str = "lww", fault: Fault = no_fault, shape: ScenarioConfig = SHAPE
) -> Cost:
    async def scenario(simulation: Simulation, db: Database) -> Cost:
        missed = await miss_writes(simulation, db, kind)
        assert missed > len(KEYS) / 3
        with count_transfers(simulation) as sent:
            async with fault(simulation):
                start_again(simulation)
                async with asyncio.timeout(30):
                    while count_new_values(simulation, RETURNING) < missed:
                        await simulation.passing(500)
            await simulation.until(simulation.cluster.is_quiet)
            await simulation.passing(3000)
        kernels = [find_kernel(simulation, node) for node in simulation.cluster.machines]
        compared = sum(kernel.state.metrics.keys_compared for kernel in kernels)
        print(f"{missed} missed writes; values sent: {dict(sent)}")
        return Cost(sent.total() / missed, compared)

    return Simulation(1, shape._replace(tables=(TABLES[kind],))).run(scenario)


@pytest.mark.parametrize("kind", ["lww", "siblings"])
def test_hints_leave_anti_entropy_nothing_to_copy_or_scan(kind: str) -> None:
    assert measure_return(kind) == Cost(1.0, 0)


@pytest.mark.parametrize("kind", ["strong", "transactional"])
def test_a_register_is_pulled_from_one_co_owner(kind: str) -> None:
    assert 1 <= measure_return(kind).transfers <= TRANSFERS_MAX


def test_without_fallback_nodes_a_record_is_pulled_from_one_co_owner() -> None:
    assert 1 <= measure_return(shape=SHAPE._replace(nodes=3)).transfers <= TRANSFERS_MAX


def test_a_pass_copies_the_writes_whose_hints_found_no_room() -> None:
    shape = SHAPE._replace(node_limits=NodeLimits(hints_bytes_max=8 << 10))
    cost = measure_return(shape=shape)
    assert 1 <= cost.transfers <= TRANSFERS_MAX
    assert cost.compared_keys


def cut_off_holder(simulation: Simulation) -> AbstractAsyncContextManager[None]:
    return cut_off(simulation, "n1", RETURNING)


@asynccontextmanager
async def kill_holder(simulation: Simulation) -> Any:
    """It dies in the middle of its delivery. After its restart, it also asks the co-owners."""
    machine = simulation.cluster.machines["n1"]

    async def kill() -> None:
        await simulation.until(lambda: machine.process.kernel.state.metrics.hints_delivered > 20)
        machine.kill()
        machine.is_dead = True

    killing = asyncio.create_task(kill())
    yield
    await killing
    machine.is_dead = False
    machine.start()


@asynccontextmanager
async def slow_holder(simulation: Simulation) -> Any:
    simulation.cluster.network.route("n1", RETURNING).wan_ms = 900.0
    yield


@pytest.mark.parametrize("fault", [cut_off_holder, kill_holder, slow_holder])
def test_a_holder_that_comes_late_sends_only_digests(fault: Fault) -> None:
    cost = measure_return(fault=fault)
    assert 1 <= cost.transfers <= TRANSFERS_MAX
    assert cost.compared_keys, "no pass has overtaken the holder"


def test_a_node_that_lost_its_disk_needs_no_pass_after_its_rebuild() -> None:
    """The rebuild itself reads N-W+1 owners in full, whatever the hints have brought."""

    @asynccontextmanager
    async def lose_disk(simulation: Simulation) -> Any:
        simulation.cluster.machines[RETURNING].lose_disk()
        yield

    assert measure_return(fault=lose_disk).compared_keys == 0


@pytest.mark.parametrize("old_nodes", [("n1", "n2", "n4", "n5"), ("n1",)])
def test_passes_also_wait_for_holders_of_the_last_release(old_nodes: tuple[str, ...]) -> None:
    with Releases(PROTOCOL_MIN, old_nodes).apply(Counter()):
        assert measure_return() == Cost(1.0, 0)


def test_a_steady_stream_of_hints_holds_passes_only_for_a_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """n1 cannot deliver its hints, and the writes that it coordinates cause further ones."""
    monkeypatch.setattr(backlog, "WAIT_MS_MAX", 6000.0)

    async def scenario(simulation: Simulation, db: Database) -> None:
        missed = await miss_writes(simulation, db, "lww")
        stream = asyncio.create_task(write_forever(simulation))
        async with cut_off_holder(simulation):
            start_again(simulation)
            await simulation.passing(5000)
            assert count_new_values(simulation, RETURNING) < missed
            await simulation.passing(8000)
            assert count_new_values(simulation, RETURNING) == missed
            assert find_kernel(simulation).state.metrics.keys_repaired
        stream.cancel()

    async def write_forever(simulation: Simulation) -> None:
        async with connect(simulation.cluster.config.node("n1").seed) as db:
            while True:
                await db.table("items").batch_put([(f"s{n}", 0) for n in range(60)])
                await simulation.passing(100)

    Simulation(1, SHAPE._replace(tables=(LWW,))).run(scenario)


def test_planted_bug_passes_ignore_hints(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LocalBacklog, "record_hints", lambda *_: None)
    assert measure_return().compared_keys
    monkeypatch.setattr(delivery, "OFFER_SHARE", 1.0)
    assert measure_return().transfers > TRANSFERS_MAX


def test_planted_bug_no_pass_goes_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Passes, "_declines", lambda *_: False)
    assert measure_return("strong").transfers > TRANSFERS_MAX


def test_planted_bug_holders_make_no_offers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(delivery, "OFFER_SHARE", 1.0)
    assert measure_return(fault=cut_off_holder).transfers > TRANSFERS_MAX
