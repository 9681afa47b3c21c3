"""Round-trip times to the other regions, which are added to timeouts (design/regions.md#timeouts).

The estimate is the lower quartile of a region's recent samples. It therefore measures distance, and
not a paused node or a response that an outage delayed. Within a region it is zero.
"""

from collections import deque
from collections.abc import Iterable, Mapping

from dynamo.model.types import NodeId

ASSUMED_MS = 300.0
"""The estimate until the first sample. Raising it delays suspicion just after a start; lowering it
makes distant nodes look failed then."""
ROUND_TRIP_MS_MAX = 1000.0
WINDOW_SAMPLES = 16
"""Samples kept per region. Raising it follows a longer route later; lowering it lets an outage
inflate the estimate."""


class RoundTrips:
    __slots__ = ("_estimates_ms", "_samples", "longest_ms", "remote")

    def __init__(self) -> None:
        self.remote: dict[NodeId, str] = {}
        """The region of each member outside this node's. Empty in a cluster without regions."""
        self.longest_ms = 0.0
        """The estimate for the most distant region."""
        self._samples: dict[str, deque[float]] = {}
        self._estimates_ms: dict[str, float] = {}

    def locate(self, remote: Mapping[NodeId, str]) -> None:
        """Set the members of other regions, after a ring change."""
        self.remote = dict(remote)
        regions = dict.fromkeys(remote.values())
        self._samples = {
            each: self._samples.get(each, deque(maxlen=WINDOW_SAMPLES)) for each in regions
        }
        self._estimates_ms = {each: self._estimates_ms.get(each, ASSUMED_MS) for each in regions}
        self.longest_ms = max(self._estimates_ms.values(), default=0.0)

    def learn(self, node: NodeId, took_ms: float) -> None:
        """Add the round trip of a request that the peer answers at once."""
        region = self.remote.get(node)
        if region is not None:
            samples = self._samples[region]
            samples.append(min(took_ms, ROUND_TRIP_MS_MAX))
            self._estimates_ms[region] = sorted(samples)[len(samples) // 4]
            self.longest_ms = max(self._estimates_ms.values())

    def to_node_ms(self, node: NodeId) -> float:
        region = self.remote.get(node)
        return 0.0 if region is None else self._estimates_ms[region]

    def to_farthest_ms(self, nodes: Iterable[NodeId]) -> float:
        return max(map(self.to_node_ms, nodes), default=0.0) if self.remote else 0.0
