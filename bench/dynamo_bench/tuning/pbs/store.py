"""The model extended for dynamo-kv: an owner coordinates, and no more are asked than are needed.

    write   at the coordinator's own replica at once, at the others after W;
            acknowledged when stored there, and after A
    read    the coordinator's own replica answers at once, after R and S those R - 1 others whose
            answers take least in the mean

Every way is that between two nodes, so a far one is far for all that goes there. Writes and reads
are coordinated by any owner alike. Where no client knows who coordinates, that is what happens;
what lies between clients and coordinators only makes reads later, and so fresher.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from dynamo_bench.tuning.pbs.fits import Delays
from dynamo_bench.tuning.pbs.wars import Array, Order, Trials, drawn, tried

MEAN_OF = 1000
"""Delays drawn to learn the mean of a way."""


class Store(NamedTuple):
    """A cluster as the model sees it; nodes are numbers."""

    owners: Sequence[Sequence[int]]
    """The replicas of each partition, all equally many."""
    journeys: Sequence[Sequence[Delays]]
    """From each node (first index) to each other one."""
    storing: Sequence[Delays]
    """At each node, from the arrival of a write until it may be acknowledged."""


def store_trials(store: Store, trials: int, random: np.random.Generator) -> Trials:
    """Writes and reads of items in any partition."""
    owners = np.array(store.owners)
    replicas = owners[random.integers(len(owners), size=trials)].T
    n, nodes = len(replicas), len(store.journeys)
    ways = [delays for to in store.journeys for delays in to]

    def through(coordinator: Order) -> tuple[Array, Array]:
        """There and back between the coordinator, an owner by its place, and every replica."""
        at = np.take_along_axis(replicas, coordinator[None], axis=0)
        others = np.arange(n)[:, None] != coordinator
        there = drawn_by(ways, at * nodes + replicas, random) * others
        return there, drawn_by(ways, replicas * nodes + at, random) * others

    writer, reader = random.integers(n, size=(2, trials))
    w, a = through(writer)
    r, s = through(reader)
    mean = np.array([np.mean(drawn(delays, (MEAN_OF,), random)) for delays in ways])
    round_trip = (mean.reshape(nodes, nodes) + mean.reshape(nodes, nodes).T).ravel()
    at = np.take_along_axis(replicas, reader[None], axis=0)
    far = np.where(np.arange(n)[:, None] == reader, -1.0, round_trip[at * nodes + replicas])
    stored = w + drawn_by(store.storing, replicas, random)
    return tried(w, stored + a, r, r + s, np.argsort(far, axis=0, kind="stable"))


def drawn_by(kinds: Sequence[Delays], kind: Order, random: np.random.Generator) -> Array:
    """A delay for each place, of the kind whose number stands there."""
    order = np.argsort(kind, axis=None, kind="stable")
    ends = np.cumsum(np.bincount(kind.ravel(), minlength=len(kinds)))
    found = np.empty(kind.size)
    for delays, begin, end in zip(kinds, (0, *ends[:-1]), ends, strict=True):
        if begin < end:
            found[order[begin:end]] = drawn(delays, (end - begin,), random)
    return found.reshape(kind.shape)
