"""The other ways to get an item, for when the client cannot read R current owners itself."""

from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.messages.kv import GET
from dynamo.model.keys import item_key
from dynamo_client._cluster.catching_up import needs_all_owners
from dynamo_client._requests.arguments import as_quorum
from dynamo_client._requests.base import Requests
from dynamo_client._requests.handles import ItemLocation, TableHandle
from dynamo_client._requests.quorum_read import AllOwnersRead
from dynamo_client._requests.read_results import resolve_read, resolve_response
from dynamo_client.item import Item


async def get_from_coordinator(
    requests: Requests,
    place: ItemLocation,
    handle: TableHandle,
    r: object,
    deadline_ms: float,
    repair: bool = False,
) -> Item:
    """With `repair`, the coordinator first makes the result durable on W owners."""
    quorum = as_quorum("R", r, place.table)
    wire_r = 0 if r is None else quorum  # the table may be altered before it is answered
    body = (place.table.id, place.key, place.sort_key, wire_r, place.strict, repair, handle.pr)
    response = await requests.ask_coordinator(GET, body, place, quorum, deadline_ms)
    return resolve_response(requests.router, handle.codec, response)


async def get_from_all_owners(
    requests: Requests, handle: TableHandle, place: ItemLocation, r: object, deadline_ms: float
) -> Item | None:
    """Return None unless every owner is catching up, and at least R of them answer."""
    router, calls = requests.router, requests.router.calls
    # The table may have been altered during the first read.
    place = requests.place(handle.table, place.key, place.sort_key, handle.strict)
    table, key, sort_key, partition, _ = place
    quorum = as_quorum("R", r, table)
    if not needs_all_owners(router, router.owners(partition, table.serving), table, quorum):
        return None
    stored_key = item_key(partition, table.id, key, sort_key)
    read = AllOwnersRead(router, stored_key, partition, table, quorum, deadline_ms)
    calls.begin(read, calls.now_ms(), is_retry=True)
    response = await calls.join(read)
    if type(response) is not QuorumRead:
        return None
    return resolve_read(router, place, handle.codec, stored_key, response)
