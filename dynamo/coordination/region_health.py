"""Tells clients whether this node's region can serve them (design/regions.md#client-failover).

The answer depends on this region alone, so an isolated region keeps its clients.
"""

from dynamo.coordination.state import CoordinatorState
from dynamo.messages.region_health import REGION_HEALTH, RegionHealth, RegionProbe
from dynamo.model.placements import REGIONS_MAX
from dynamo.model.workers import count_nodes


def has_local_quorum(state: CoordinatorState) -> bool:
    """Return whether a majority of this node's region responds to it; True without regions."""
    region, peers = state.ring.region_of(state.me), state.peers
    if region is None:
        return True
    responsive = (peers.up - peers.silent | {state.me}).intersection(region.members)
    return 2 * count_nodes(responsive) > count_nodes(region.members)


def describe_health(state: CoordinatorState, probe: RegionProbe, is_ready: bool) -> RegionHealth:
    """Answer a probe. `is_ready`: whether this node's own copies count for reads."""
    marks = tuple(map(state.watermarks.of, range(REGIONS_MAX)))
    has_quorum = is_ready and has_local_quorum(state)
    return RegionHealth(REGION_HEALTH, probe.id, state.epoch, has_quorum, marks)
