"""The model of dynamo-kv itself, against what can be reckoned, and what nodes note for it."""

from math import exp

import numpy as np
import pytest
from prometheus_client import generate_latest

from dynamo.metrics import JOURNEY_BOUNDS_MS, Histogram, Metrics
from dynamo.model.types import NodeId
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.tuning.pbs.fits import Buckets, Delays, Exponential, Mixture, Samples
from dynamo_bench.tuning.pbs.measured import LEAST, Histograms, histograms, since, store_of
from dynamo_bench.tuning.pbs.store import Store, store_trials
from dynamo_bench.tuning.pbs.wars import Trials, drawn
from dynamo_node.observability.metrics import Sources, registry_of

MEAN_MS = 50.0
AT_ONCE = Samples((0.0,))
FAR = Mixture((Exponential(1, 1 / MEAN_MS),))


def alike(n: int, far: Delays = FAR, storing: Delays = AT_ONCE) -> Store:
    """N nodes, each with all items."""
    journeys = [[AT_ONCE if a == b else far for a in range(n)] for b in range(n)]
    return Store([range(n)], journeys, [storing] * n)


def trials(store: Store) -> Trials:
    return store_trials(store, 30_000, np.random.default_rng(1))


@pytest.mark.parametrize(
    ("r", "w", "at_0", "falls"),
    [
        # two of three coordinators are not the writer, and wait for W
        (1, 1, 2 / 3, 1),
        # the other one's W and A, and the asked one's W is longer still: half of half of it
        (1, 2, 2 / 3 / 4, 1),
        # neither the reader nor whom it asks is the writer; two Ws are awaited, one R later
        (2, 1, 1 / 3 / 2, 2),
    ],
)
def test_exponential_delays_give_what_can_be_reckoned(
    r: int, w: int, at_0: float, falls: int
) -> None:
    hidden = trials(alike(3)).hidden_ms(r, w)
    for t_ms in (0, 20, 50, 100):
        expected = at_0 * exp(-falls * t_ms / MEAN_MS)
        assert np.mean(hidden > t_ms) == pytest.approx(expected, abs=0.012)


def test_what_storing_takes_is_waited_for_and_lets_writes_spread() -> None:
    found = trials(alike(3, storing=Samples((30.0,))))
    assert np.all(found.committed[0] == 30)
    assert np.mean(found.hidden_ms(1, 1) > 0) == pytest.approx(2 / 3 * exp(-30 / 50), abs=0.012)


def test_reads_go_to_the_nearest() -> None:
    """Two nodes beside each other and one 80 ms away: R=2 is quick for those two."""
    store = alike(3, Samples((1.0,)))
    away = Samples((80.0,))
    journeys = [
        [away if a != b and 2 in (a, b) else store.journeys[a][b] for b in range(3)]
        for a in range(3)
    ]
    answered = trials(store._replace(journeys=journeys)).answered
    assert np.all(answered[0] == 0)
    assert np.mean(answered[1] == 2) == pytest.approx(2 / 3, abs=0.012)
    assert np.all(answered[2] == 160)


def test_each_partition_has_its_own_replicas() -> None:
    """Of four nodes one stores slowly, and holds half of the partitions."""
    store = alike(4, Samples((1.0,)))._replace(
        owners=[(0, 1), (2, 3)], storing=[AT_ONCE, AT_ONCE, AT_ONCE, Samples((100.0,))]
    )
    committed = trials(store).committed[1]
    assert np.mean(committed == 2) == pytest.approx(1 / 2, abs=0.012)
    assert np.mean(committed >= 100) == pytest.approx(1 / 2, abs=0.012)


def page(journeys: dict[str, float], stored_ms: float, times: int = LEAST) -> Histograms:
    """What the page of a node tells that noted the same delays so many times."""
    metrics, seen = Metrics(), {NodeId(peer): Histogram(JOURNEY_BOUNDS_MS) for peer in journeys}
    for _ in range(times):
        metrics.replica_put_ok.observe(stored_ms)
        for peer, ms in journeys.items():
            seen[NodeId(peer)].observe(ms)
    text = generate_latest(registry_of(metrics, Sources(journeys=lambda: seen))).decode()
    return histograms(text)


def test_the_metrics_of_nodes_make_the_model() -> None:
    pages = {"n1": page({"n2": 75.0}, 4.0), "n2": page({"n1": 0.25}, 9000.0)}
    store = store_of(pages, [("n1", "n2"), ("n2", "n1")])
    assert store.owners == [[0, 1], [1, 0]]
    random = np.random.default_rng(1)

    def between(delays: Delays) -> tuple[float, float]:
        found = drawn(delays, (10_000,), random)
        return round(float(found.min()), 1), round(float(found.max()), 1)

    assert between(store.journeys[1][0]) == (70, 80)
    assert between(store.journeys[0][1]) == (0.2, 0.3)
    assert between(store.journeys[0][0]) == (0, 0)
    assert [between(each) for each in store.storing] == [(3, 5), (5000.1, 9999.7)]


def test_of_two_looks_what_happened_in_between() -> None:
    before, after = page({"n2": 1.0}, 1.0, 30), page({"n2": 1.0}, 1.0, 50)
    between = since(before, after)
    assert (between["n2"][float("inf")], between[""][float("inf")]) == (20, 20)
    assert between["n2"][0.0007] == 0


def test_too_few_delays_are_said_and_not_used() -> None:
    few = {"n1": page({"n2": 1.0}, 1.0, LEAST - 1), "n2": page({"n1": 1.0}, 1.0)}
    with pytest.raises(CannotMeasure, match=f"only {LEAST - 1} delays are known of n2 to n1"):
        store_of(few, [("n1", "n2")])
    with pytest.raises(CannotMeasure, match="only 0 delays are known of n1 to n2"):
        store_of({"n1": {}, "n2": {}}, [("n1", "n2")])


def test_buckets_are_even_within() -> None:
    found = drawn(Buckets((10.0, 20.0), (3, 1)), (50_000,), np.random.default_rng(1))
    shares = [np.mean(found <= bound) for bound in (5, 10, 15, 20)]
    assert shares == pytest.approx([0.375, 0.75, 0.875, 1], abs=0.012)
