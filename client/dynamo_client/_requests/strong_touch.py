"""Send a touch of a strong item as a write, whose receipt makes a delayed attempt harmless."""

from dynamo.errors import Code
from dynamo.messages.strong import STRONG_TOUCH, StrongResponse
from dynamo.records.restamping import restamp
from dynamo_client._requests.handles import ItemLocation
from dynamo_client._requests.operations import Operations


async def send_touch(
    operations: Operations, place: ItemLocation, expected: int, ttl_ms: int, deadline_ms: float
) -> StrongResponse:
    """Return the verdict. Raises DynamoError, after which the outcome is unknown."""
    slots = operations.router.slots
    item = place.table.id, place.key, place.sort_key
    if not slots.enter(item):
        await slots.wait(item, deadline_ms)
    try:
        operation = slots.take(operations.new_operation(0))
        while True:
            response = await operations.call_coordinator(
                STRONG_TOUCH, place, (expected, ttl_ms, operation), deadline_ms, is_write=True
            )
            if type(response) is StrongResponse:
                slots.release(operation)
                return response
            if response.code != Code.WRITE_TOO_OLD:
                raise response._replace(unknown=True).error()
            # The item refuses the old id from now on, and extending twice in one call is harmless.
            operation = slots.take(restamp(operations.new_operation(0), response.required_stamp))
    finally:
        slots.leave(item)
