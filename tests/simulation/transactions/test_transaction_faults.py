"""Transactional tables keep their guarantees while clients and nodes fail."""

import asyncio
from itertools import product

import pytest
from mutations.mutation import apply_mutation
from mutations.transactions import CASES
from scenarios.transaction_simulation.scenario import CLUSTER, draw_plan, run_seed
from simulator.simulated_loop import CLIENT, ClientProcess, Simulation

from dynamo_bench.chaos.transactions import checks
from dynamo_client import Database, Unavailable, UnknownTable, connect

pytestmark = pytest.mark.slow

SEARCH_SEEDS = 30
QUICK_MUTATIONS = ("late inserts are not logged",)


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.long) for n in (1, 2))])
def test_guarantees_hold(seed: int) -> None:
    result = run_seed(seed)
    assert not result.violations
    assert result.counts["write transaction done"]
    assert result.counts["requests hit by a client fault"]


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3, 40))
def test_further_seeds_pass(seed: int) -> None:
    assert not run_seed(seed).violations


@pytest.mark.long
def test_many_seeds_hit_every_fault_and_recovery() -> None:
    expected = {
        *(f"node {kind}" for kind in ("crash", "pause", "partition", "clock skew", "join")),
        *(f"client {kind}" for kind in ("kill", "pause past the deadlines", "long isolation")),
        *(f"recovery: decided a transaction, which is {each}" for each in ("committed", "over")),
        *(f"recovery: a lost response, applied={each}" for each in (True, False)),
        "recovery: finished the transactions of others",
        "upkeep: expired an item",
        "upkeep: took over a change, done=True",
        "upkeep: backfill, swept=True",
        "retries with a token",
        "ring epochs under load",
        "deleted items collected",
        "log records of expiries",
        "snapshots",
        "items read in batches",
    }
    for seed in range(3, 40):
        result = run_seed(seed)
        assert not result.violations, f"seed {seed}"
        expected -= {name for name, count in result.counts.items() if count}
        if not expected:
            break
    assert not expected


@pytest.mark.long
def test_a_seed_repeats_its_run() -> None:
    plan = draw_plan(1)._replace(bursts=2)
    assert run_seed(1, plan) == run_seed(1, plan)


@pytest.mark.parametrize(
    "name",
    [it if it in QUICK_MUTATIONS else pytest.param(it, marks=pytest.mark.long) for it in CASES],
)
def test_mutation_breaks_its_claim(name: str) -> None:
    """The search starts at a seed that is known to work, and goes on if the engine has changed."""
    claim, mutation, plan = CASES[name]
    with apply_mutation(mutation):
        for seed in range(mutation.seed, mutation.seed + SEARCH_SEEDS):
            if (claim, False) in [verdict[:2] for verdict in run_seed(seed, plan).verdicts]:
                break
        else:
            pytest.fail(f"{SEARCH_SEEDS} seeds did not detect: {mutation.effect}")
    assert not run_seed(seed, plan).violations, f"seed {seed} fails without the mutation too"


def test_every_claim_has_a_mutation() -> None:
    assert {case.claim for case in CASES.values()} == {*checks.CLAIMS, checks.RESTORED}


@pytest.mark.parametrize("minority", [(), ("n1",)], ids=["alone", "with one node"])
def test_an_isolated_client_does_not_call_a_new_table_unknown(minority: tuple[str, ...]) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        network, nodes = simulation.cluster.network, simulation.cluster.machines
        with pytest.raises(UnknownTable):
            await db.transactions.table("new").get("k")
        majority = [node for node in nodes if node not in minority]
        for one, other in product((CLIENT, *minority), (*majority, "c2")):
            network.silence(other, one)

        async def create() -> None:
            async with connect(simulation.cluster.config.nodes[1].seed) as other:
                await other.transactions.create_table("new")

        await asyncio.create_task(create(), context=ClientProcess("c2").context)
        with pytest.raises(Unavailable):
            await db.transactions.table("new").get("k")

    Simulation(0, CLUSTER).run(scenario)
