"""The WARS model across regions: what the users of each region see of one table.

A local table is the one-region model in each of its regions. A write reaches another region by
shipping: it waits for a batch, crosses the WAN to one owner, and is forwarded to the others. A
global table is the one-region model with majority quorums, coordinated in the user's region if that
has an owner. A strong write is coordinated in the home region, and takes one round.

The model gives each region three nodes. It takes two delays from the delay model: that of a read
request (`r`) serves as the network delay within a region, and that of a write (`w`) as the disk's
delay.
"""

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from itertools import product
from math import inf, nan
from typing import Literal, NamedTuple

import numpy as np

from dynamo.limits import SHIPMENT_LINGER_MS, TICK_MS
from dynamo.toolkit.staleness.fits import Fit
from dynamo.toolkit.staleness.store import ClusterModel, Sampler, simulate_cluster
from dynamo.toolkit.staleness.wars import (
    TAIL_QUANTILE,
    Array,
    Trials,
    build_trials,
    estimate_error_ms,
    find_quantile,
)

NODES_PER_REGION = 3

Kind = Literal["local", "global", "strong"]
Regions = tuple[tuple[str, int], ...]
"""Replicas by region, home first."""


class RegionalModel(NamedTuple):
    nodes: ClusterModel
    """The delays between all nodes; its `owners` are not used."""
    lists: Mapping[str, Sequence[Sequence[int]]]
    """By region, each partition's preference list."""
    client_ms: float = 0.0
    """The round trip from a client to a node of its own region."""
    samples: tuple[int, int] = (0, 0)
    """The measurements behind the delays of reads and of writes; 0 for published delays."""

    def list_nodes(self, region: str) -> Sequence[int]:
        return self.lists[region][0]

    def is_lost(self, region: str) -> bool:
        return self.nodes.dead.issuperset(self.list_nodes(region))

    def without(self, nodes: Iterable[int]) -> RegionalModel:
        """Return the model in which these nodes are dead too."""
        return self._replace(nodes=self.nodes._replace(dead=self.nodes.dead.union(nodes)))

    def list_owners(self, regions: Regions) -> list[list[int]]:
        """Return each partition's owners."""
        parts = [[nodes[:count] for nodes in self.lists[name]] for name, count in regions]
        return [[node for part in each for node in part] for each in zip(*parts, strict=True)]


class TableDesign(NamedTuple):
    """R and W are the majority unless the table is local."""

    kind: Kind
    regions: Regions
    r: int
    w: int

    @property
    def copies(self) -> int:
        return sum(count for _, count in self.regions)

    def survives(self, lost: Iterable[str]) -> bool:
        """Return whether the other regions keep serving."""
        left = self.copies - sum(dict(self.regions).get(name, 0) for name in set(lost))
        return left >= (1 if self.kind == "local" else self.w)


class RegionOutlook(NamedTuple):
    """What the users of one region see. Latencies are NaN if no request succeeds."""

    region: str
    served_by: str
    read_p50_ms: float
    read_p99_ms: float
    write_p50_ms: float
    write_p99_ms: float
    p_failed: float
    stale: Array
    """The share of reads that miss a write from any region, at each of the model's ages."""
    rpo_ms: float
    """The age beyond which 99.9 % of writes survive this region's loss; infinite if none does."""
    errors_ms: tuple[float, float] = (0.0, 0.0)
    """The sampling errors of the read and the write p99."""
    read_p999_ms: float = nan
    write_p999_ms: float = nan


def build_majority_design(kind: Kind, regions: Regions) -> TableDesign:
    majority = sum(count for _, count in regions) // 2 + 1
    return TableDesign(kind, regions, majority, majority)


def build_regional_model(
    fit: Fit, round_trips_ms: Mapping[tuple[str, str], float], nodes: int = NODES_PER_REGION
) -> RegionalModel:
    """Model regions of equal size. `fit` gives the delays within one; its writes are the disks'."""
    names = list(dict.fromkeys(name for pair in round_trips_ms for name in pair))
    count, added = len(names) * nodes, {}
    for one, other in product(range(count), repeat=2):
        here, there = names[one // nodes], names[other // nodes]
        if here != there:
            added[one, other] = round_trips_ms[here, there] / 2
    lists = {
        name: [[at * nodes + (first + i) % nodes for i in range(nodes)] for first in range(nodes)]
        for at, name in enumerate(names)
    }
    return RegionalModel(ClusterModel((), [[fit.r] * count] * count, [fit.w] * count, added), lists)


class RegionalSimulator:
    """Evaluates table designs on one model. Designs share the trials that they have in common."""

    def __init__(
        self,
        model: RegionalModel,
        trials: int,
        seed: int,
        ages_ms: Array,
        writes_per_s: float = 0.0,
    ) -> None:
        """`writes_per_s` is each coordinator's. At 0, each write has a shipment of its own."""
        self._opens_shipment = 1 / (1 + writes_per_s * (SHIPMENT_LINGER_MS + TICK_MS / 2) / 1000)
        self._model, self._count, self._ages_ms = model, trials, ages_ms
        self._random = np.random.default_rng(seed)
        self._sampler = Sampler(model.nodes, self._random)
        self._quorums: dict[tuple[Regions, str], Trials] = {}
        self._shipped: dict[tuple[str, str, int, int], tuple[Trials, Array]] = {}

    def evaluate(self, design: TableDesign, users: Mapping[str, float]) -> list[RegionOutlook]:
        """Return the outlook of each region that is not lost. `users` weights the writes."""
        living = [name for name in self._model.lists if not self._model.is_lost(name)]
        writers: dict[str, float] = {}
        for name in living:
            serving = self._find_serving(design, name)
            writers[serving] = writers.get(serving, 0.0) + users.get(name, 0.0)
        return [self._look_from(design, name, writers) for name in living]

    def simulate_quorums(self, regions: Regions, coordinator: str) -> Trials:
        """Return the trials of one set of owners, coordinated in one region."""
        key = tuple(sorted(regions)), coordinator
        if key not in self._quorums:
            store = self._model.nodes._replace(owners=self._model.list_owners(regions))
            among = self._model.list_nodes(coordinator)
            self._quorums[key] = simulate_cluster(store, self._count, self._random, among)
        return self._quorums[key]

    def simulate_shipping(self, source: str, target: str, n: int, w: int) -> tuple[Trials, Array]:
        """Return trials of writes in `source` and reads in `target`, and each write's time from
        its acknowledgement until W disks of `target` have it."""
        if (key := (source, target, n, w)) in self._shipped:
            return self._shipped[key]
        sampler, random = self._sampler, self._random
        partitions = random.integers(len(self._model.lists[source]), size=self._count)
        near, far = (
            np.array(self._model.list_owners(((name, n),)))[partitions].T
            for name in (source, target)
        )
        writer, entry = sampler.choose_owner(near), sampler.choose_owner(far)
        _, acknowledged = sampler.write(writer, near)
        committed = np.sort(acknowledged, axis=0)[w - 1]
        is_first = random.random(self._count) < self._opens_shipment
        open_ms = SHIPMENT_LINGER_MS + TICK_MS * random.random(self._count)
        waited = open_ms * np.where(is_first, 1.0, random.random(self._count))
        arrived = committed + waited + sampler.send(writer, entry) + sampler.send(entry, far)
        trials = build_trials(arrived, acknowledged, *sampler.read(sampler.choose_owner(far), far))
        with np.errstate(invalid="ignore"):
            safe = np.sort(arrived + sampler.store(far), axis=0)[w - 1] - committed
        self._shipped[key] = trials, safe
        return trials, safe

    def _look_from(
        self, design: TableDesign, region: str, writers: Mapping[str, float]
    ) -> RegionOutlook:
        kind, regions, r, w = design
        serving = self._find_serving(design, region)
        owners = ((serving, regions[0][1]),) if kind == "local" else regions
        writing = self._list_living(design)[0] if kind == "strong" else serving
        trials = self.simulate_quorums(owners, serving)
        reads = trials.answered[r - 1] + self._measure_hop_ms(region, serving)
        writes = self.simulate_quorums(owners, writing).committed[w - 1]
        writes = writes + self._measure_hop_ms(region, writing)
        return RegionOutlook(
            region,
            serving,
            find_quantile(reads, 0.5),
            find_quantile(reads, 0.99),
            find_quantile(writes, 0.5),
            find_quantile(writes, 0.99),
            1 - float(np.mean(trials.find_served(r, w))),
            self._find_stale_shares(design, serving, writers),
            self._find_rpo_ms(design, region),
            (
                estimate_error_ms(partial(find_quantile, reads), self._model.samples[0]),
                estimate_error_ms(partial(find_quantile, writes), self._model.samples[1]),
            ),
            find_quantile(reads, TAIL_QUANTILE),
            find_quantile(writes, TAIL_QUANTILE),
        )

    def _find_stale_shares(
        self, design: TableDesign, serving: str, writers: Mapping[str, float]
    ) -> Array:
        shares, (kind, ((_, n), *_), r, w) = np.zeros(len(self._ages_ms)), design
        for source, weight in writers.items() if kind == "local" else ():
            if source == serving:
                trials = self.simulate_quorums(((serving, n),), serving)
            else:
                trials, _ = self.simulate_shipping(source, serving, n, w)
            shares += weight * trials.stale_shares(r, w, self._ages_ms)
        return shares / (sum(writers.values()) or 1.0)

    def _find_rpo_ms(self, design: TableDesign, region: str) -> float:
        counts = dict(design.regions)
        if region not in counts:
            return 0.0
        if design.kind != "local":
            return 0.0 if counts[region] < design.w else inf
        others = [name for name in self._list_living(design) if name != region]
        delays = [self.simulate_shipping(region, to, counts[region], design.w)[1] for to in others]
        return find_quantile(np.min(delays, axis=0), TAIL_QUANTILE) if delays else inf

    def _list_living(self, design: TableDesign) -> list[str]:
        """Return the table's regions that are not lost, home first; all if none is left."""
        names = [name for name, _ in design.regions]
        return [name for name in names if not self._model.is_lost(name)] or names

    def _find_serving(self, design: TableDesign, region: str) -> str:
        living = self._list_living(design)
        if region in living:
            return region
        if design.kind == "local":
            return living[0]
        return min(living, key=lambda name: self._measure_hop_ms(region, name))

    def _measure_hop_ms(self, here: str, there: str) -> float:
        """Return the round trip from a user to the region that coordinates."""
        pairs = np.ix_(self._model.list_nodes(here), self._model.list_nodes(there))
        if here == there:
            return self._model.client_ms
        return self._model.client_ms + float(np.min(self._sampler.round_trips_ms[pairs]))
