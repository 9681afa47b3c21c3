"""The real client, `ApiService` and `NodeStore` keep the guarantees under faults."""

import pytest
from scenarios.cluster_simulation.seeds import Family, Setup, draw_setup, run_setup
from scenarios.request_simulation.callers import CLIENT
from scenarios.request_simulation.history import Item, Kind, Outcome
from scenarios.request_simulation.scenario import CLUSTER, Plan
from scenarios.request_simulation.workload import CONCURRENT, PATHS
from simulator import older_protocols
from simulator.older_protocols import KNOWN_KINDS, Releases

from dynamo.messages.gossip import GOSSIP_PUSH
from dynamo.messages.kv import REPLICA_PUT
from dynamo.operations.retries import Attempts
from dynamo.protocol import PROTOCOL_MAX
from dynamo.testing.cluster.store import Violation

ACKNOWLEDGED, NOT_APPLIED, UNKNOWN = Outcome
SEARCH_SEEDS = 20


@pytest.mark.slow
def test_every_entry_point_serves_its_tables() -> None:
    plan = Plan(CLUSTER._replace(tracks=1, kinds=("loss",)), load_ms=600)
    result = run_setup(Setup(0, Family.REQUESTS, plan))
    assert not result.violation
    served = [path for path in PATHS if result.counts[str(path)]]
    assert {(it.entry, it.kind) for it in served} == {(it.entry, it.kind) for it in PATHS}


@pytest.mark.long
@pytest.mark.parametrize("seed", range(20))
def test_the_first_seeds_of_make_sim_pass(seed: int) -> None:
    assert not run_setup(draw_setup(seed)).violation


@pytest.mark.slow
def test_a_forgotten_attempt_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    paths = tuple(path for path in PATHS if path[:3] == (CLIENT, Kind.SIBLINGS, CONCURRENT))
    plan = Plan(CLUSTER._replace(kinds=("crash", "partition", "slow disk")), paths, load_ms=600)
    monkeypatch.setattr(Attempts, "is_open", property(lambda self: bool(self.pending)))
    results = (run_setup(Setup(seed, Family.REQUESTS, plan)) for seed in range(SEARCH_SEEDS))
    failed = next(result for result in results if result.violation)
    assert f"({NOT_APPLIED}: " in failed.violation
    monkeypatch.undo()
    assert not run_setup(Setup(failed.seed, Family.REQUESTS, plan)).violation


@pytest.mark.slow
def test_a_new_message_on_an_older_link_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    setup = Setup(
        0, Family.REQUESTS, Plan(paths=PATHS[:1], load_ms=0), Releases(PROTOCOL_MAX - 1, ("n2",))
    )
    assert not run_setup(setup).violation
    monkeypatch.setattr(older_protocols, "KNOWN_KINDS", KNOWN_KINDS - {REPLICA_PUT, GOSSIP_PUSH})
    assert f"over protocol {PROTOCOL_MAX - 1}" in run_setup(setup).violation


def build_item(kind: Kind, *outcomes: Outcome) -> Item:
    item = Item(kind, b"k")
    for outcome in outcomes:
        item.begin_write()
        item.end_write(outcome, "")
    return item


@pytest.mark.parametrize(
    ("kind", "right", "wrong"),
    [
        (Kind.SIBLINGS, [2, 3], [2]),
        (Kind.SIBLINGS, [3], [1, 3]),
        (Kind.SIBLINGS, [3], [3, 4]),
        (Kind.SIBLINGS, [3], [9]),
        (Kind.LWW, [2], [1]),
        (Kind.LWW, [3], []),
        (Kind.STRONG, [3], [2]),
        (Kind.CRDT, [1, 3], [2, 3]),
        (Kind.TRANSACTIONAL, [1, 2, 3], [1, 2, 3, 3]),
    ],
)
def test_a_history_rejects_wrong_reads(kind: Kind, right: list[int], wrong: list[int]) -> None:
    item = build_item(kind, ACKNOWLEDGED, UNKNOWN, ACKNOWLEDGED, NOT_APPLIED)
    item.check_read(right, item.required, "")
    with pytest.raises(Violation):
        item.check_read(wrong, item.required, "")


def test_a_strong_write_that_was_read_cannot_vanish_or_fail() -> None:
    item = build_item(Kind.STRONG, ACKNOWLEDGED)
    item.begin_write()
    item.check_read([2], item.required, "")
    with pytest.raises(Violation):
        item.check_read([1], item.required, "")
    with pytest.raises(Violation):
        item.end_write(NOT_APPLIED, "")
