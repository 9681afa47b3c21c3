"""A peer's state between connections."""

import pytest
from cluster_process import until

from dynamo_client._cluster.calls import Calls
from dynamo_client._cluster.connections import ConnectionPool
from dynamo_client._cluster.seeds import parse_seeds
from dynamo_node import LocalCluster


@pytest.mark.slow
async def test_cancelled_dial_does_not_mark_a_node_unreachable() -> None:
    """`connect` cancels the other seeds' dials once one responds, possibly just as a link opens.
    That node is redialed at once, so requests for it must wait rather than fail."""
    async with LocalCluster(nodes=1) as cluster:
        (seed,) = parse_seeds(cluster.seeds)
        async with ConnectionPool(Calls(), b"", 3000) as links:
            peer = await links.connect_seed(seed)
            assert peer.link is not None
            peer.link.abort("dialing was given up")
            await until(lambda: peer.link is None, "the link is gone")
            links.keep(peer.node, (seed.host, seed.port))
            assert peer.is_undecided
            await links.wait_for_dial(peer)
            assert peer.link is not None
