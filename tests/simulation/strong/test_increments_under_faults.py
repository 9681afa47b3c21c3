"""The real client's increments count once, and end with a verdict although nodes fail."""

import asyncio
from collections import Counter
from contextlib import suppress

import pytest
from mutations.request_rules import expect_detection
from scenarios.cluster_simulation.seeds import Family, Setup, run_setup
from scenarios.request_simulation.scenario import CLUSTER, Plan
from scenarios.request_simulation.workload import PATHS
from simulator.simulated_loop import Simulation
from simulator.simulated_regions import STOCK, RegionSimulation

from dynamo.messages.strong import STRONG_INCREMENT, STRONG_RESPONSE, Increment, StrongIncrement
from dynamo.operations.overload import is_disk_full
from dynamo.testing.cluster.network import Connection, Messages
from dynamo.testing.faults.disk import DISK_BYTES, LOW_BYTES
from dynamo.testing.workloads.calls import Calls
from dynamo_client import Database, OutOfBounds, Unavailable

pytestmark = pytest.mark.slow

FIVE = CLUSTER._replace(nodes=5)
SEARCH_SEEDS = 20


def build_setup(seed: int, *faults: str) -> Setup:
    cluster = CLUSTER._replace(clients=0, spares=1, kinds=faults, tracks=2)
    return Setup(seed, Family.REQUESTS, Plan(cluster, PATHS[:1], 800, incrementers=8))


@pytest.mark.parametrize("faults", [("crash", "one-way", "loss"), ("join", "resize", "pause")])
def test_sums_are_linearizable(faults: tuple[str, ...]) -> None:
    result = run_setup(build_setup(0, *faults))
    assert not result.violation
    assert result.counts["client, increments: acknowledged"]
    assert result.counts["real client's messages: StrongIncrement"]


def test_ignored_receipt_is_detected() -> None:
    with expect_detection("increments ignore receipts"):
        for seed in range(SEARCH_SEEDS):
            assert " of b'sum" not in run_setup(build_setup(seed, "pause", "one-way")).violation
    assert not run_setup(build_setup(seed, "pause", "one-way")).violation


def read_after_late_attempt(stock: int) -> int:
    """Delay a sale's first attempt until its retry has ended and the stock has risen to 10."""
    held, send = [], Connection.send

    def hold_first(link: Connection, side: int, sent: Messages, **options: bool) -> None:
        if not held and sent[0][0] == STRONG_INCREMENT:
            held.append((link, side, sent))
        else:
            send(link, side, sent, **options)

    async def scenario(simulation: Simulation, db: Database) -> int:
        table = db.strong("strong")
        await table.put("stock", stock)
        try:
            left = await table.increment("stock", -1, minimum=0, timeout_ms=5000)
            await table.increment("stock", 10 - left)
        except OutOfBounds:
            # A put in the sale's slot would also stop the late attempt.
            db._router.slots.take(db._operations.new_operation(0))
            await table.put("stock", 10)
        send(*held[0])
        await simulation.passing(200)
        return (await table.get("stock")).value

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Connection, "send", hold_first)
        return Simulation(0, CLUSTER).run(scenario)


@pytest.mark.parametrize(
    ("stock", "mutation"), [(1, "a late increment is applied"), (0, "refusals leave no receipt")]
)
def test_late_attempt_changes_nothing(stock: int, mutation: str) -> None:
    assert read_after_late_attempt(stock) == 10
    with expect_detection(mutation):
        assert read_after_late_attempt(stock) == 10


@pytest.mark.parametrize("victims", [1, 3])
def test_sale_is_exact_although_the_proposer_dies_before_it_answers(
    victims: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first responses are lost, so their retries follow hundreds of other increments."""
    left, silenced, send = [], [], Connection.send

    def drop_first_responses(link: Connection, side: int, sent: Messages, **options: bool) -> None:
        if len(silenced) < 3 and any(message[0] == STRONG_RESPONSE for message in sent):
            silenced.append(link.names[side])
            sent = sent[1:]
        send(link, side, sent, **options)

    async def scenario(simulation: Simulation, db: Database) -> None:
        table, cluster = db.strong("strong"), simulation.cluster

        async def sell() -> None:
            with suppress(OutOfBounds):
                while True:
                    left.append(await table.increment("stock", -1, minimum=0, timeout_ms=5000))
                    if len(left) == 400:
                        owners = cluster.machines["n1"].owners(cluster.item(1, b"stock"))
                        assert owners[0] == silenced[0]
                        for owner in owners[:victims]:
                            cluster.machines[owner].kill()
                            simulation.world.at(300, cluster.machines[owner].start)

        await table.put("stock", 1000)
        monkeypatch.setattr(Connection, "send", drop_first_responses)
        await asyncio.gather(*[sell_until_done(simulation, sell) for _ in range(32)])

    async def sell_until_done(simulation: Simulation, sell) -> None:
        while True:
            try:
                return await sell()
            except Unavailable as error:  # without owners, a call that was never sent may fail
                if victims == 1 or error.failure.unknown:
                    raise
            await simulation.passing(50)

    Simulation(0, FIVE).run(scenario)
    assert sorted(left) == list(range(1000))


def test_full_disks_refuse_an_increment() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        table, machines = db.strong("strong"), simulation.cluster.members()
        await table.increment("k")
        for machine in machines:
            machine.disk.files.capacity_bytes -= machine.disk.files.free_bytes() - LOW_BYTES[1]
        with suppress(Unavailable):
            while True:
                await table.put("filler", bytes(2000))
        with pytest.raises(Unavailable) as raised:
            await table.increment("k")
        assert (is_disk_full(raised.value), raised.value.outcome) == (True, "not applied")
        for machine in machines:
            machine.disk.files.capacity_bytes = DISK_BYTES
        await simulation.passing(1500)
        assert await table.increment("k") == 2

    Simulation(0, CLUSTER).run(scenario)


def test_attempts_through_every_region_count_once() -> None:
    async def scenario(simulation: RegionSimulation, db: Database) -> None:
        stock, responses = (await simulation.connect_in("us")).strong("stock"), []
        assert await stock.increment("k") == 1
        calls, operation = Calls(simulation.cluster, "c-ap"), stock._operations.new_operation(0)
        for node in simulation.cluster.machines:
            head = STRONG_INCREMENT, calls.next_id(), 1000, 0, STOCK.id, b"k", b""
            calls.call(
                node, StrongIncrement(*head, *Increment(5), 0, operation), responses.append, 1100
            )
        await simulation.until(lambda: len(responses) == 9)
        assert Counter(each.version for each in responses) == {6: 9}
        assert await db.strong("stock").increment("k") == 7

    RegionSimulation().run(scenario)
