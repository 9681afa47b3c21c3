"""The `availability` scenario passes, covers the whole client, and matches the manual."""

import asyncio
import inspect
import re
from functools import wraps
from pathlib import Path
from typing import get_args

import pytest
from mutations.availability import MUTATIONS
from mutations.mutation import apply_mutation
from scenarios.availability_simulation.calls import KINDS, STORED_KEYS, build_calls, store_items
from scenarios.availability_simulation.pressure import PRESSURES
from scenarios.availability_simulation.rule import (
    EXCEPTIONS,
    HEALTHY_SHARE,
    Checker,
    FailedCall,
    Fault,
    Unavailability,
)
from scenarios.availability_simulation.scenario import (
    AvailabilityScenario,
    Step,
    build_simulation,
    draw_plan,
)
from simulator.simulated_loop import Simulation

import dynamo_client
from dynamo.errors import Code, Failure
from dynamo.model.table_config import ConflictRule
from dynamo.testing.cluster.store import Violation
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import OutcomeUnknown, Table, Unavailable, documents
from dynamo_client._cluster.calls import Calls
from dynamo_client._cluster.write_slots import WriteSlots

LIMITATIONS = Path(__file__).parents[3] / "docs/reference/limitations.md"
SEARCH_SEEDS = 20

LOCAL = {
    *(f"Changes.{name}" for name in ("only", "take", "take_keys")),
    *(f"Database.{name}" for name in ("clone", "fingerprint", "is_strong", "ring", "target")),
    *(f"Database.{name}" for name in ("carts", "catalog", "logins")),
    *(f"Database.{name}" for name in ("time_ms", "token", "wait_for_restore")),
    *("Records.take_batch", "Transactions.use_nodes"),
}
"""They send no request of their own."""
FOR_OPERATORS = {
    *(f"Database.{verb}_region" for verb in ("add", "evict", "init", "remove")),
    *("Database.change_members", "Transactions.move_table", "Transactions.convert_grants"),
    *("Database.configure_log", "Database.load_report", "Database.node_status", "Database.repair"),
    *("Security.read_audit", "Security.verify_audit", "Transactions.maintain"),
}
"""They change the members or the data's layout, need particular nodes, or never return."""
REFUSED = {
    "siblings": {"counter", "map", "set"},
    "lww": {"counter", "map", "set"},
    "crdt": {"put", "batch_put", "batch_writer", "update", "memoize"},
}
"""The methods of `Table` that a conflict rule does not have."""


@pytest.mark.slow
@pytest.mark.parametrize("seed", [784, 904], ids=["a starting node", "uneven links, no budget"])
def test_a_touch_leaves_a_coordinator_that_cannot_reach_its_peers(seed):
    AvailabilityScenario(seed, plan=draw_plan(seed)._replace(pressures=())).run()


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    [991093, 1002658, 1002739, 1011349],
    ids=["table lookup", "transaction", "strong round", "hot item"],
)
def test_a_node_that_has_just_returned_replaces_a_stalled_one(seed):
    AvailabilityScenario(seed, plan=draw_plan(seed)._replace(pressures=())).run()


@pytest.mark.parametrize("timeouts_ms", [[100], [5000, 100]], ids=["alone", "beside a longer one"])
def test_a_table_lookup_without_a_majority_ends_with_the_callers_timeout(timeouts_ms):
    async def scenario(simulation, db):
        for name in "n2", "n3":
            simulation.cluster.machines[name].kill()
        await simulation.passing(1500)
        started_ms = simulation.world.now
        table = db.transactions.table("orders")
        calls = [asyncio.ensure_future(table.get("k", timeout_ms=each)) for each in timeouts_ms]
        with pytest.raises(dynamo_client.Unavailable):
            await calls[-1]
        assert simulation.world.now - started_ms < 250
        await asyncio.gather(*calls, return_exceptions=True)

    Simulation(0, ScenarioConfig(nodes=3, spares=0)).run(scenario)


@pytest.mark.slow
def test_a_table_lookup_outlasts_a_brief_loss_of_the_majority():
    AvailabilityScenario(1038193, plan=draw_plan(1038193)._replace(pressures=())).run()


@pytest.mark.slow
@pytest.mark.rotating(3)
@pytest.mark.parametrize("seed", [0, 3, 7, 10, 11, 13])
def test_faults_in_a_row_fail_no_call(seed):
    AvailabilityScenario(seed, plan=draw_plan(seed)._replace(pressures=())).run()


@pytest.mark.slow
@pytest.mark.rotating(2)
@pytest.mark.parametrize("pressure", PRESSURES)
def test_only_an_overload_fails_calls(pressure):
    AvailabilityScenario(0, plan=draw_plan(0)._replace(steps=(), pressures=(pressure,))).run()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "method", "kind"), [(WriteSlots, "leave", "strong"), (Calls, "end_group", "lww")]
)
def test_a_leak_of_slots_is_detected(owner, method, kind, monkeypatch):
    plan = draw_plan(0)._replace(kinds=(kind,), reads="client", steps=(), pressures=())
    if kind == "lww":
        plan = plan._replace(pressures=("blocked",))
    else:
        plan = plan._replace(steps=(Step("crowd", kind, False, 1, "pause", 40, 0, 0),))
    monkeypatch.setattr(owner, method, lambda *_: None)
    with pytest.raises(Violation, match="still holds slots"):
        AvailabilityScenario(0, plan=plan).run()


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTATIONS)
def test_a_planted_bug_fails_calls(name, record_property):
    mutation, step, error = MUTATIONS[name]
    for seed in (mutation.seed, *range(SEARCH_SEEDS)):
        plan = draw_plan(seed)._replace(kinds=(step.kind,), steps=(step,) * 3, pressures=())
        try:
            with apply_mutation(mutation):
                AvailabilityScenario(seed, plan=plan).run()
        except Unavailability as found:
            if any(error in str(each.error) for each in found.failed):
                break
    else:
        pytest.fail(f"no seed detects that {name}")
    AvailabilityScenario(seed, plan=plan).run()
    if seed != mutation.seed:
        record_property("advice", f"to skip the search, set the seed of {name!r} to {seed}")


def list_public_methods():
    """Return the methods of the exported classes that make requests, and of documents."""
    classes = [getattr(dynamo_client, name) for name in dynamo_client.__all__]
    classes = [each for each in [*classes, *vars(documents).values()] if inspect.isclass(each)]
    for owner in dict.fromkeys(classes):
        methods = dict(inspect.getmembers(owner, inspect.isfunction))
        is_remote = any(map(inspect.iscoroutinefunction, methods.values()))
        is_public = owner.__name__ in dynamo_client.__all__ or issubclass(owner, documents.Part)
        # `Client` only forwards to a `Database`, and `Part` is abstract.
        # The `commerce` scenario makes the calls of carts, logins and catalogs.
        is_elsewhere = owner.__module__.startswith("dynamo_client.commerce.")
        is_skipped = is_elsewhere or owner in (dynamo_client.Client, documents.Part)
        if is_public and is_remote and not is_skipped:
            yield from ((owner, name, it) for name, it in methods.items() if name[0] != "_")


@pytest.mark.slow
def test_the_scenario_makes_every_public_call_on_every_kind_of_table(monkeypatch):
    methods, made, by_kind = [*list_public_methods()], set(), {}

    def name_method(owner, method):
        is_inherited = method.__qualname__.startswith(("Part.", "Maximum."))
        return method.__qualname__ if is_inherited else f"{owner.__name__}.{method.__name__}"

    def record(name, method):
        @wraps(method)
        def call(*arguments, **options):
            made.add(name)
            return method(*arguments, **options)

        return call

    async def scenario(_, db):
        for kind in [kind for kind in KINDS if kind != "restricted"]:  # the same calls
            await store_items(db, kind)
            made.clear()
            for number, call in enumerate(build_calls(db, kind).values()):
                await call(f"new {number}" if kind == "cluster" else STORED_KEYS[0])
            by_kind[kind] = {*made}

    for owner, name, method in methods:
        monkeypatch.setattr(owner, name, record(name_method(owner, method), method))
    build_simulation(0, draw_plan(0)._replace(kinds=(*KINDS,))).run(scenario)

    public = {name_method(owner, method) for owner, _, method in methods}
    assert public - set().union(*by_kind.values()) - LOCAL == FOR_OPERATORS
    assert public >= LOCAL
    assert {*get_args(ConflictRule)} <= {*KINDS}
    for rule, refused in REFUSED.items():
        of_tables = {name for owner, name, _ in methods if owner is Table}
        assert {name for name in of_tables if f"Table.{name}" not in by_kind[rule]} == refused


def test_the_manual_states_the_rule_and_its_exceptions():
    section = LIMITATIONS.read_text().split("### Calls that a tolerated fault can fail\n")[1]
    rule, *entries = re.sub(r"\n +", " ", section.split("\n#")[0]).split("\n- ")
    assert f"{HEALTHY_SHARE * 100:.0f} % of its timeout" in " ".join(rule.split())
    for entry, exception in zip(entries, EXCEPTIONS, strict=True):
        assert entry.startswith(exception.manual)


TIMEOUT = Failure(Code.DEADLINE_EXCEEDED, "no response")
UNKNOWN = OutcomeUnknown(TIMEOUT, "id")


@pytest.mark.parametrize(
    ("call", "from_ms", "error", "second_fault_ms", "is_excused"),
    [
        ("lww put", 1000, UNKNOWN, 0, False),
        ("lww put", 1000, UNKNOWN, 250, False),
        ("lww put", 1000, UNKNOWN, 251, True),
        ("lww put", 1600, UNKNOWN, 251, False),
        ("crdt counter add", 1030, UNKNOWN, 0, True),
        ("crdt counter add", 1031, UNKNOWN, 0, False),
        ("crdt counter add", 1000, Unavailable(TIMEOUT), 0, False),
    ],
)
def test_what_excuses_a_failure(call, from_ms, error, second_fault_ms, is_excused):
    checker = Checker(timeout_ms=1000)
    checker.faults += [
        Fault("kill", "n1", 1000),
        Fault("pause", "n2", 1500, 1500 + second_fault_ms),
    ]
    failed = FailedCall(call, "volley", from_ms, from_ms + 100, error)
    assert bool(checker.find_excuse(failed)) == is_excused
