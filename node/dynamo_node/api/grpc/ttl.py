"""How long values live, as callers over gRPC say it (decision 028)."""

from typing import TypeAlias

from dynamo.config import TableConfig
from dynamo.messages.ttl import FOREVER_MS, TOUCH, Touch
from dynamo_protos import kv_pb2, strong_pb2

Living: TypeAlias = (
    kv_pb2.PutRequest
    | kv_pb2.BatchWrite
    | kv_pb2.ChangeRequest
    | kv_pb2.TouchRequest
    | strong_pb2.StrongPutRequest
    | strong_pb2.StrongTouchRequest
)


def ttl_ms_of(request: Living) -> int:
    """As the kernel takes it, which has 0 for the table's own."""
    return (request.ttl_ms or FOREVER_MS) if request.HasField("ttl_ms") else 0


def touch_of(table: TableConfig, request: kv_pb2.TouchRequest, deadline_ms: int) -> Touch:
    """The same for the kernel."""
    place = (table.id, request.key, request.sort_key)
    return Touch(TOUCH, 0, deadline_ms, 0, *place, ttl_ms_of(request), request.w)
