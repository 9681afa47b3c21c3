"""Check the regions that a caller lists against the cluster's.

Invariant: the verdict does not depend on which seed answers first. Any node may be behind, or may
have left. So one node can vouch for a name, but a refusal waits for the members and all seeds.
"""

import asyncio
from contextlib import suppress

from dynamo.errors import Code, DynamoError, Failure, InvalidRequest
from dynamo.messages.membership import TOPOLOGY_REQUEST, TOPOLOGY_RESPONSE
from dynamo.toolkit.process.tasks import cancel_and_wait
from dynamo_client._cluster.direct_call import DirectCall
from dynamo_client._cluster.discovery import catch_up, dial_other_seeds
from dynamo_client._cluster.failover import PROBED_MAX
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import Router


async def check_listed_regions(router: Router, timeout_ms: int) -> None:
    """Raise InvalidRequest for an unknown region, and Unavailable if no member can tell."""
    regions, links = router.regions, router.links
    while regions.list_unknown(view := router.view):
        passing = await _fetch_region_names(router, timeout_ms)
        if unknown := regions.list_unknown(view, passing):
            await dial_other_seeds(links, view.ring.epoch, timeout_ms)
        await catch_up(router)
        if router.view.ring.epoch > view.ring.epoch:
            continue
        if not unknown:
            return
        problem, names = f"unknown region {unknown[0]!r}", ", ".join(dict(view.ring.slots))
        if not names:
            raise InvalidRequest(
                f"{problem}: this cluster has no regions; "
                "connect without `regions`, --region and DYNAMO_REGIONS"
            )
        if not passing:
            problem = f"no member answered whether the region {unknown[0]!r} has left"
            raise Failure(Code.NOT_SERVING, f"{problem}; retry").error()
        raise InvalidRequest(f"{problem}; use one of {names}")


async def _fetch_region_names(router: Router, timeout_ms: int) -> set[str]:
    """Collect the present, joining and former regions from members, until no name is unknown."""
    view, names = router.view, set[str]()
    nodes = [node for region in view.ring.regions for node in region.members[:PROBED_MAX]]
    peers = dict.fromkeys([*router.links.peers.values(), *filter(None, map(router.peer, nodes))])
    asking = [asyncio.create_task(_ask(router, peer, timeout_ms)) for peer in peers]
    try:
        for answer in asyncio.as_completed(asking):
            names |= await answer
            if not router.regions.list_unknown(view, names):
                break
    finally:
        await cancel_and_wait(*asking)
    return names


async def _ask(router: Router, peer: Peer, timeout_ms: int) -> set[str]:
    from dynamo.membership.topology import Topology  # imported late: few clients get here

    calls = router.calls
    deadline_ms = calls.now_ms() + timeout_ms
    with suppress(TimeoutError, DynamoError):
        async with asyncio.timeout(timeout_ms / 1000):
            await router.links.wait_for_dial(peer)
        call = DirectCall(calls, peer, TOPOLOGY_REQUEST, TOPOLOGY_RESPONSE, deadline_ms)
        topology = Topology.decoded((await call.fetch()).topology)
        return {*topology.former_regions, *dict((topology.target or topology.ring).slots)}
    return set()
