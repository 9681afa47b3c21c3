"""A draining node announces its departure on the next Tick, which may be its last."""

import pytest
from clusters.disk_cluster import DiskCluster

from dynamo.membership.swim.member_state import LEFT
from dynamo.messages.events import Send, Tick
from dynamo.messages.gossip import GossipPush
from dynamo.model.types import Instant, NodeId


@pytest.mark.parametrize("quiet_ms", range(0, 40, 3))
def test_all_peers_are_notified_on_the_next_tick(quiet_ms: int) -> None:
    cluster = DiskCluster()
    cluster.pass_ms(500 + quiet_ms)
    kernel = cluster.kernel("n1")
    kernel.deadline()
    kernel.drain()
    effects = kernel.notify(Tick(), Instant(cluster.now_ms, 0))
    notified = {
        effect.to
        for effect in effects
        if isinstance(effect, Send)
        and isinstance(effect.message, GossipPush)
        and any(name == "n1" and status == LEFT for name, _, status in effect.message.news)
    }
    assert notified == {NodeId("n2"), NodeId("n3")}
