"""Models the staleness that this client sees, also during a failure and the recovery from it.

The client writes through the first live owner, and reads its nearest owners. A model in which any
owner is read alike is far too pessimistic if one is distant: that owner lags, but nobody asks it.

With PR below R, fallback nodes answer in place of dead owners. They are modelled without hints, so
such a read is as fresh as the owners that are left, and always stale without any.

If there are more than 12 possible losses, `tune` models the 12 nearest to the machine on which it
runs.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from itertools import combinations, islice
from math import inf

import numpy as np

from dynamo.toolkit.staleness.fits import Samples
from dynamo.toolkit.staleness.store import ClusterModel, Sampler, sample_indexed
from dynamo.toolkit.staleness.wars import Trials, build_trials
from dynamo_bench.tuning.choices import QuorumChoice, choices_from_model
from dynamo_bench.tuning.live.cluster import LiveCluster
from dynamo_bench.tuning.requirements import FaultTolerance

LOSSES_MAX = 12
"""The losses that are modelled. Those nearest to the client come first, as they move its reads."""
_AFTER_OWNERS_MS = np.finfo(float).max
"""A round trip that ranks a fallback node after every owner that answers."""

Scenarios = Sequence[tuple[str, QuorumChoice]]
"""A description, such as `without node n1`, and the staleness then."""


def list_round_trips(
    live: LiveCluster, model: ClusterModel, without: Collection[int] = ()
) -> list[Samples]:
    """Return the client's round trips to each node of the model; infinite if it is not asked."""
    names = [*live.pages, *[""] * (len(model.link_delays) - len(live.pages))]
    return [
        Samples((inf,) if at in without else tuple(live.round_trips_ms.get(name, (inf,))))
        for at, name in enumerate(names)
    ]


def simulate_client(
    live: LiveCluster,
    model: ClusterModel,
    trials: int,
    *,
    sloppy: bool,
    pr: int | None,
    catching_up: Collection[int] = (),
) -> Trials:
    """Owners that are catching up take writes, but no reads (design/requests.md#catching-up)."""
    random = np.random.default_rng(1)
    partitions = random.integers(len(model.owners), size=trials)
    replicas = np.array(model.owners)[partitions].T
    writers = np.array(_add_fallbacks(model))[partitions].T if sloppy else replicas
    taken = sample_indexed(list_round_trips(live, model, model.dead), replicas, random)
    owners_up = np.isfinite(taken).sum(axis=0)
    via_writer = sample_indexed(list_round_trips(live, model, model.dead), writers, random)
    taken = np.where(owners_up, taken, via_writer)  # without an owner, a fallback node coordinates
    first_live = np.argmax(np.isfinite(taken), axis=0)[None]
    coordinator = np.take_along_axis(writers, first_live, axis=0)
    arrived, acknowledged = Sampler(model, random).write(coordinator, writers)
    acknowledged += np.take_along_axis(taken, first_live, axis=0) / 2
    readable = list_round_trips(live, model, {*model.dead, *catching_up})
    earlier, reads = (sample_indexed(readable, replicas, random) for _ in range(2))
    if pr is not None:
        is_fallback = (writers != replicas) & (owners_up >= pr)
        reads = np.where(is_fallback, via_writer, reads)
        arrived = np.where(is_fallback, inf, arrived)
        earlier = np.where(is_fallback, _AFTER_OWNERS_MS, earlier)
    return build_trials(arrived, acknowledged, reads / 2, reads, np.argsort(earlier, axis=0))


def list_choices(trials: Trials) -> list[QuorumChoice]:
    """Quorums that serve no request have no stale read."""
    return [
        each if trials.find_served(each.r, each.w).any() else each._replace(stale=())
        for each in choices_from_model(trials)
    ]


def model_faults(
    live: LiveCluster,
    model: ClusterModel,
    tolerance: FaultTolerance,
    domains: Mapping[str, Collection[str]],
    trials: int,
    *,
    sloppy: bool,
    pr: int | None,
) -> Mapping[tuple[int, int], Scenarios]:
    """Return, by R and W, the staleness during each loss of `domains` and the recovery from it."""

    def find_distance_ms(domain: str) -> float:
        trips = (live.round_trips_ms.get(node, (inf,)) for node in domains[domain])
        return min((float(np.median(each)) for each in trips), default=inf)

    count, unit = tolerance
    losses = combinations(sorted(domains, key=find_distance_ms), count) if count else ()
    found: dict[tuple[int, int], list[tuple[str, QuorumChoice]]] = defaultdict(list)
    for chosen in islice(losses, LOSSES_MAX):
        lost = {at for at, node in enumerate(live.pages) if any(node in domains[c] for c in chosen)}
        what = " and ".join(f"{unit} {name}" for name in chosen)
        without = model._replace(dead=model.dead | lost)
        down = simulate_client(live, without, trials, sloppy=sloppy, pr=pr)
        back = simulate_client(live, model, trials, sloppy=sloppy, pr=pr, catching_up=lost)
        for when, simulated in (f"without {what}", down), (f"after the return of {what}", back):
            for choice in list_choices(simulated):
                found[choice.r, choice.w].append((when, choice))
    return found


def _add_fallbacks(model: ClusterModel) -> list[list[int]]:
    """Return each partition's owners, with a live node for each dead one while any is spare."""
    nodes, lists = len(model.link_delays), []
    for owners in model.owners:
        following = ((owners[-1] + step) % nodes for step in range(nodes))
        spare = (node for node in following if node not in owners and node not in model.dead)
        lists.append([next(spare, node) if node in model.dead else node for node in owners])
    return lists
