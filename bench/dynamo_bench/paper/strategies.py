"""The paper's three ways to divide the ring among nodes (section 6.2, figure 7), and ours.

    1    T random tokens a node; the tokens are the borders      ├─a──┼b┼──────c─────┼─a─┼──b───┤
    2    T random tokens a node; Q equal partitions              ├──┼──┼──┼──┼──┼──┼──┼──┼──┼──┤
    3    Q / S tokens a node, one at the end of each partition   ├a─┼c─┼b─┼c─┼a─┼b─┼─c┼─a┼─b┼─c┤
    ours as 3, but the N owners of each partition are planned (`dynamo.ring.placement`)

In 1 to 3 the owners of a partition are the N first distinct nodes on the way clockwise from its
end. Only the last is what dynamo-kv does; the others live here, to be measured.
"""

from functools import cache
from typing import Literal, NamedTuple, TypeAlias

import numpy as np
import numpy.typing as npt

from dynamo.model.types import NodeId
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member

Floats: TypeAlias = npt.NDArray[np.float64]
Nodes: TypeAlias = npt.NDArray[np.int64]
"""By number."""

Strategy = Literal["1", "2", "3", "planned"]

TOKEN_BYTES, NODE_BYTES = 16, 2
"""Of a membership table: a position on a ring of 128 bits, and who has it."""
PARTITIONS_OF_2 = 1 << 14
"""Q under strategy 2: many times the tokens."""


class Layout(NamedTuple):
    """Who owns what of a ring from 0 to 1."""

    ends: Floats
    """Of each partition, ascending; what lies behind the last one belongs to the first."""
    owners: Nodes
    """A row of N for each partition."""
    membership_bytes: int
    """What every node must know, and tell others, of who owns what."""

    def load(self, places: Floats, weights: Floats) -> Floats:
        """What each node gets of items at such places, if all N owners take part in each request.
        Every node owns something."""
        partition = np.searchsorted(self.ends, places) % len(self.ends)
        of_partition = np.bincount(partition, weights, len(self.ends))
        n = self.owners.shape[1]
        return np.bincount(self.owners.ravel(), np.repeat(of_partition, n)).astype(float)


def layout(
    strategy: Strategy, nodes: int, n: int, size: int, random: np.random.Generator
) -> Layout:
    """`size`: tokens of each node for strategies 1 and 2, else partitions, a power of two if they
    are planned."""
    if strategy in ("1", "2"):
        tokens = random.random(nodes * size)
        order = np.argsort(tokens)
        tokens, owners = tokens[order], _owners(np.repeat(np.arange(nodes), size)[order], n)
        known = len(tokens) * (TOKEN_BYTES + NODE_BYTES)
        if strategy == "1":
            return Layout(tokens, owners, known)
        ends = _equal(PARTITIONS_OF_2)
        return Layout(ends, owners[np.searchsorted(tokens, ends) % len(tokens)], known)
    if strategy == "3":
        dealt = random.permutation(np.arange(size) % nodes)
        return Layout(_equal(size), _owners(dealt, n), size * NODE_BYTES)
    return Layout(_equal(size), _planned(nodes, n, size), size * n * NODE_BYTES)


def _equal(partitions: int) -> Floats:
    return np.arange(1, partitions + 1) / partitions


def _owners(holders: Nodes, n: int) -> Nodes:
    """For each place of a ring of tokens, the first n distinct holders from there on."""
    found = np.full((len(holders), n), -1)
    found[:, 0], filled, step = holders, np.ones(len(holders), int), 0
    while (filled < n).any():
        step += 1
        assert step < len(holders), "there are at least n nodes"
        next_holder = np.roll(holders, -step)
        new = (filled < n) & (found != next_holder[:, None]).all(axis=1)
        found[new, filled[new]] = next_holder[new]
        filled += new
    return found


@cache
def _planned(nodes: int, n: int, partitions: int) -> Nodes:
    """There is no chance in it."""
    number_of = {NodeId(f"n{number:03}"): number for number in range(nodes)}
    ring = plan([Member(name, name, "", 1.0) for name in number_of], partitions, n).ring
    return np.array([[number_of[owner] for owner in owners[:n]] for owners in ring.owners])
