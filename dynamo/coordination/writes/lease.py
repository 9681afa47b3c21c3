"""Refuses extensions of documents that other hosts have ruled out (dynamo.repair.gc.outages)."""

from dynamo.coordination.state import CoordinatorState
from dynamo.errors import Code, Failure
from dynamo.model.workers import count_nodes
from dynamo.ring import isolation


def check_lease(state: CoordinatorState, quorum: int, wall_ms: int) -> Failure | None:
    """Return why a request that waits for `quorum` nodes may not extend a document, or None."""
    contact_ms = state.peers.clocks.contact_ms
    if contact_ms is None or wall_ms <= contact_ms + isolation.LEASE_MS:
        return None
    _, hosts = isolation.find_lease_hosts(state.rings, state.protocol)
    if quorum > count_nodes([node for node, host in hosts.items() if host == hosts.get(state.me)]):
        return None
    message = (
        f"{state.me} has reached no other host for over {isolation.LEASE_MS // 60_000} min, so it "
        "cannot change an expiring document alone; retry on another host, or reconnect this one"
    )
    return Failure(Code.NOT_SERVING, message, retry_after_ms=100)
