"""WARS adapted to dynamo-kv, where an owner coordinates and reads contact only R replicas.

The coordinator's own replica has no network delay. A write is acknowledged after storage latency; a
read uses the R - 1 peers with the lowest mean round trip. Delays are per pair of nodes, and the
coordinator is a uniformly random live owner. Client-to-coordinator delay is ignored: it only makes
reads fresher. So are fallback nodes: a quorum that needs a dead owner takes infinitely long.
"""

from collections.abc import Collection, Mapping, Sequence
from types import MappingProxyType
from typing import NamedTuple

import numpy as np

from dynamo.toolkit.staleness.fits import Delays
from dynamo.toolkit.staleness.wars import Array, Order, Trials, build_trials, sample_delays

MEAN_SAMPLES = 1000
"""Samples used to estimate a link's mean delay."""


class ClusterModel(NamedTuple):
    """Placement and delays of a cluster; nodes are indexes."""

    owners: Sequence[Sequence[int]]
    """The N replicas of each partition."""
    link_delays: Sequence[Sequence[Delays]]
    """One-way delays, indexed [sender][receiver]."""
    storage_delays: Sequence[Delays]
    """Per node, from a write's arrival until it can be acknowledged."""
    added_ms: Mapping[tuple[int, int], float] = MappingProxyType({})
    """Constant delays on top of `link_delays`, by sender and receiver."""
    dead: frozenset[int] = frozenset()

    def slow_down(self, node: int, delay_ms: float) -> ClusterModel:
        """Return the model in which everything that a node sends to the others is this late."""
        added = dict(self.added_ms)
        for other in range(len(self.link_delays)):
            added[node, other] = added.get((node, other), 0.0) + delay_ms
        return self._replace(added_ms=added)


class Sampler:
    """Draws coordinators and delays. Arrays have a row per replica and a column per trial."""

    def __init__(self, store: ClusterModel, random: np.random.Generator) -> None:
        self._store, self.random = store, random
        self._nodes = nodes = len(store.link_delays)
        self._links = [delays for to in store.link_delays for delays in to]
        self._added_ms = np.zeros((nodes, nodes))
        for pair, delay_ms in store.added_ms.items():
            self._added_ms[pair] = delay_ms
        np.fill_diagonal(self._added_ms, 0.0)
        self._is_alive = np.array([node not in store.dead for node in range(nodes)])
        self._added_ms[~self._is_alive, :] = self._added_ms[:, ~self._is_alive] = np.inf
        means = {
            delays: np.mean(sample_delays(delays, (MEAN_SAMPLES,), random))
            for delays in dict.fromkeys(self._links)
        }
        mean = np.array([means[delays] for delays in self._links]).reshape(nodes, nodes)
        np.fill_diagonal(mean, 0.0)
        self.round_trips_ms: Array = mean + self._added_ms + (mean + self._added_ms).T

    def choose_owner(self, replicas: Order, among: Collection[int] = ()) -> Order:
        """Return a random live node of each column, if possible one of `among`."""
        is_alive = self._is_alive[replicas]
        rank = self.random.random(replicas.shape) + 2 * is_alive + np.isin(replicas, [*among])
        return np.take_along_axis(replicas, np.argmax(rank, axis=0)[None], axis=0)

    def send(self, senders: Order, receivers: Order) -> Array:
        """Return the delays of messages."""
        senders, receivers = np.broadcast_arrays(senders, receivers)
        drawn = sample_indexed(self._links, senders * self._nodes + receivers, self.random)
        delays: Array = drawn * (senders != receivers) + self._added_ms[senders, receivers]
        return delays

    def store(self, nodes: Order) -> Array:
        """Return the times that these nodes take to make a write durable."""
        return sample_indexed(self._store.storage_delays, nodes, self.random)

    def write(self, writer: Order, replicas: Order) -> tuple[Array, Array]:
        """Return when a write reaches each replica, and when its acknowledgement is back."""
        arrived = self.send(writer, replicas)
        return arrived, arrived + self.store(replicas) + self.send(replicas, writer)

    def read(self, reader: Order, replicas: Order) -> tuple[Array, Array, Order]:
        """Return when a read reaches each replica and when it is back, and the order of asking."""
        arrived = self.send(reader, replicas)
        distance = np.where(replicas == reader, -1.0, self.round_trips_ms[reader, replicas])
        order = np.argsort(distance, axis=0, kind="stable")
        return arrived, arrived + self.send(replicas, reader), order


def simulate_cluster(
    store: ClusterModel, trials: int, random: np.random.Generator, among: Collection[int] = ()
) -> Trials:
    """Simulate writes and reads. Owners that are `among` these nodes coordinate, if any are."""
    sampler, owners = Sampler(store, random), np.array(store.owners)
    replicas = owners[random.integers(len(owners), size=trials)].T
    arrived, acknowledged = sampler.write(sampler.choose_owner(replicas, among), replicas)
    return build_trials(
        arrived, acknowledged, *sampler.read(sampler.choose_owner(replicas, among), replicas)
    )


def sample_indexed(kinds: Sequence[Delays], kind: Order, random: np.random.Generator) -> Array:
    """For each element of `kind`, sample the distribution that it indexes."""
    order = np.argsort(kind, axis=None, kind="stable")
    ends = np.cumsum(np.bincount(kind.ravel(), minlength=len(kinds)))
    samples = np.empty(kind.size)
    for delays, begin, end in zip(kinds, (0, *ends[:-1]), ends, strict=True):
        if begin < end:
            samples[order[begin:end]] = sample_delays(delays, (int(end - begin),), random)
    return samples.reshape(kind.shape)
