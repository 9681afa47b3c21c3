"""The staleness that nodes report, against a client that knows the truth."""

from dataclasses import replace

import pytest
from simulator.simulated_loop import CLIENT, Simulation
from simulator.stale_reads import (
    CATALOG,
    KEYS,
    Fault,
    Truth,
    build_simulation,
    cut_off,
    isolate,
    list_readers,
    restart,
    sum_samples,
    wait_until_current,
)

from dynamo.coordination import load_meter, write_visibility
from dynamo.coordination.reads import sampler
from dynamo.kernel.catch_up import CatchUpMonitor
from dynamo.messages.batch import BATCH_GET, BatchGet
from dynamo.model.load import Caller
from dynamo.model.stale_reads import StaleCounts, compute_interval
from dynamo_client import Database, connect

pytestmark = pytest.mark.slow
LONG = pytest.mark.long


def delay_writes(simulation: Simulation, delay_ms: float) -> None:
    for node in "n1", "n2":
        simulation.cluster.network.route(node, "n3").wan_ms = delay_ms


async def slow_down(simulation: Simulation) -> None:
    delay_writes(simulation, 200)
    await simulation.passing(3000)
    delay_writes(simulation, 0)


def measure(
    fault: Fault, r: int, reads: str = "client", seed: int = 1
) -> tuple[Truth, StaleCounts]:
    """The client reads at R=1, whatever the table's `r`."""

    async def scenario(simulation: Simulation, writer: Database) -> tuple[Truth, StaleCounts]:
        simulation.world.counts_load = True
        for node in "n1", "n2":  # n3 is the nearest
            simulation.cluster.network.route(node, CLIENT).wan_ms = 1.0
        async with connect(simulation.cluster.config.nodes[0].seed, reads=reads) as db:
            truth = Truth(simulation, writer.table("catalog").put)
            truth.write_pause_ms = 50
            await truth.run(fault, {"reads": list_readers(db, r=1)["gather"]}, 10)
        await simulation.passing(1100)
        return truth, sum_samples(simulation)

    # A 95 % interval misses the truth for some seeds. The seeds here assume no hedged puts,
    # which change the schedule but not how a read is judged.
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dynamo_client._cluster.calls.FAILOVER_MS_MIN", 1e6)
        return build_simulation(replace(CATALOG, r=r), seed=seed).run(scenario)


def assert_covered(truth: Truth, counts: StaleCounts, stale: list[float]) -> None:
    assert counts.samples > 50
    for each in counts.estimate(stale):
        assert each.low <= truth.measure_share("reads", each.age_ms) <= each.high


@LONG
@pytest.mark.parametrize("reads", ["client", "server"])
@pytest.mark.parametrize("fault", [slow_down, restart, isolate])
def test_the_truth_lies_within_the_interval(fault: Fault, reads: str) -> None:
    truth, counts = measure(fault, 1, reads)
    assert_covered(truth, counts, counts.stale)


def test_a_table_at_r2_shows_what_r1_returns() -> None:
    truth, counts = measure(slow_down, 2)
    assert_covered(truth, counts, counts.stale_at_r1)
    assert counts.stale_at_r1[0] > 0 == counts.stale_at_r1[2]
    assert not any(counts.stale)


@pytest.mark.parametrize("fault", [restart, pytest.param(isolate, marks=LONG)])
def test_it_exposes_a_node_that_wrongly_claims_to_be_current(
    fault: Fault, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(CatchUpMonitor, "find_tables", lambda *_: frozenset())
    truth, counts = measure(fault, 1, seed=2)
    assert truth.measure_share("reads", 1000) > 0.005
    assert_covered(truth, counts, counts.stale)


@pytest.mark.parametrize("change", ["lww", "siblings", "crdt", "lww delete", "siblings delete"])
def test_each_kind_of_missed_write_has_its_age(
    change: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(load_meter, "READS_PER_CHECK_MIN", 1)
    monkeypatch.setattr(CatchUpMonitor, "find_tables", lambda *_: frozenset())

    async def scenario(simulation: Simulation, db: Database) -> None:
        table = db.table("catalog")

        async def write(key: str, number: int) -> None:
            if change == "crdt":
                await table.counter(key).add(1)
            elif "delete" in change and number == 2:
                await table.delete(key, (await table.get(key, r=3)).context)
            else:
                await table.put(key, number, (await table.get(key, r=3)).context)

        await write("k", 1)
        await simulation.passing(2000)
        *_, last = db._operations.router.owners(
            db._operations.place(CATALOG.id, "k", b"").partition, 3
        )
        for node in simulation.cluster.machines:
            simulation.cluster.network.route(node, last.node).wan_ms = 200
        await write("k", 2)
        await simulation.passing(120)
        simulation.world.counts_load, last.score = True, 0.0
        await table.get("k")
        await simulation.passing(500)
        assert sum_samples(simulation).stale == [1, 1, 0, 0]

    build_simulation(replace(CATALOG, conflict_rule=change.split()[0])).run(scenario)


def test_a_client_is_not_taken_to_rely_on_a_node_that_catches_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """At R = 2 the client has no need to subscribe to notices."""
    monkeypatch.setattr(load_meter, "READS_PER_CHECK_MIN", 1)

    async def scenario(simulation: Simulation, db: Database) -> None:
        await wait_until_current(simulation)
        owners = db._operations.router.owners(
            db._operations.place(CATALOG.id, "k", b"").partition, 3
        )
        state = simulation.cluster.machines[owners[2].node].process.kernel.state
        state.freshness.find_own = lambda _: frozenset([CATALOG.id])
        for peer in owners[:2]:
            simulation.cluster.network.route(peer.node, state.me).wan_ms = 200
        await db.table("catalog").put("k", 1)
        await simulation.passing(120)
        simulation.world.counts_load, owners[2].score = True, 0.0
        assert (await db.table("catalog").get("k", r=2)).get(0) == 1
        await simulation.passing(500)
        counts = state.load.staleness[CATALOG.id]
        assert counts.stale[0] == 0

    simulation = build_simulation(CATALOG)
    simulation.run(scenario)


@pytest.mark.parametrize("rule", ["lww", "siblings", "crdt", "lww batch"])
@pytest.mark.parametrize(("w", "at_r2"), [(1, [1, 1, 0, 0]), (2, [0, 0, 0, 0])])
def test_late_copies_are_measured_although_nobody_reads_them(
    rule: str, w: int, at_r2: list[int]
) -> None:
    """Of five nodes, those outside the write's quorum get it 200 ms late."""

    async def scenario(simulation: Simulation, db: Database) -> None:
        await wait_until_current(simulation)
        table, place = db.table("catalog"), db._operations.place(CATALOG.id, "k", b"")
        for owner in db._operations.router.owners(place.partition, 3)[w:]:
            for node in simulation.cluster.machines:
                simulation.cluster.network.route(node, owner.node).wan_ms = 200
        if rule == "crdt":
            await table.counter("k").add(1)
        else:
            await (table.batch_put([("k", 1, None)]) if "batch" in rule else table.put("k", 1))
        await simulation.passing(500)
        (counts,) = [
            traffic.visibility
            for machine in simulation.cluster.members()
            for traffic in machine.process.kernel.state.load.measure_rates(
                60, 0, machine.clock.instant()[0]
            )[1].values()
            if traffic.visibility
        ]
        assert (counts.samples, counts.stale, counts.stale_at_r1) == (1, at_r2, [1, 1, 0, 0])

    config = replace(CATALOG, r=2, w=w, conflict_rule=rule.split()[0])
    build_simulation(config, nodes=5).run(scenario)


def test_tracked_writes_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(write_visibility, "TRACKED_MAX", 3)
    samples: list[list[float]] = []
    meter = write_visibility.VisibilityMeter(lambda _, sample, __: samples.append(sample.stale))
    for id, owner in enumerate(["silent", "silent", "lost", "failed"]):
        meter.track(id, CATALOG, 1, [owner], 0.0)
        if owner != "failed":
            meter.note_acknowledged(id, 0.0)
    meter.note_lost("lost", 50.0)
    meter.expire(10_000.0)
    assert samples == [[1, 1, 1, 1], [1, 0, 0, 0], [1, 1, 1, 1]]


def test_few_writes_stand_for_many() -> None:
    meter = load_meter.LoadMeter("n1").visibility
    weights = [weight for _ in range(20_000) if (weight := meter.draw(1, 1))]
    assert (len(weights) < 300, sum(weights)) == (True, pytest.approx(20_000, rel=0.04))
    assert meter.draw(2, 1) == 1, "a quiet table is sampled beside a busy one"


def test_open_samples_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sampler, "OPEN_MAX", 2)

    async def scenario(simulation: Simulation, db: Database) -> None:
        await wait_until_current(simulation)
        simulation.world.counts_load = True
        async with cut_off(simulation, "n3", "n1", "n2"):
            for _ in range(10):
                await db.table("catalog").batch_get(KEYS)
            early = sum_samples(simulation)
            await simulation.passing(1100)
        assert sum_samples(simulation).samples - early.samples == 2 * 3, "OPEN_MAX for each owner"
        assert early.estimate(early.stale)[0].high > early.unverified / early.reads > 0

    build_simulation(CATALOG).run(scenario)


@pytest.mark.parametrize("batch", [5, 500])
def test_the_rate_of_checks_does_not_grow_with_the_load(batch: int) -> None:
    meter, checks = load_meter.LoadMeter("n1"), []
    meter.on_read = checks.append
    request = BatchGet(BATCH_GET, 1, 1000, 0, CATALOG.id, ((b"k", b""),) * batch, 1)
    for now_ms in range(0, 60_000, 10):
        meter.count(Caller(), [request], {CATALOG.id: CATALOG}, 0.0, float(now_ms))
    assert 13 < len(checks) / 60 < 19
    assert sum(each.weight for each in checks) == pytest.approx(6000 * batch, rel=0.1)


def test_the_interval_is_wilsons() -> None:
    assert compute_interval(0.1, 100) == pytest.approx((0.0516, 0.1744), abs=1e-4)
    assert compute_interval(0.0, 3838) == pytest.approx((0.0, 0.001), abs=1e-6)
