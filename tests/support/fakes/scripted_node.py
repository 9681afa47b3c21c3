"""A node with scripted responses, for tests of the retries of its API."""

from typing import Any

from dynamo.config import builtin
from dynamo.errors import Code, Failure
from dynamo.messages.kv import PUT, Put, failed
from dynamo.model.types import TableId
from dynamo.records.record import operation_id
from dynamo_node.api.retries import send_with_retries

OPERATION = operation_id(1, 2, 3)
PUT_ONE = Put(PUT, 0, 1000, 0, TableId(1), b"key", b"", None, b"v", OPERATION, 0)
FULL = failed(0, Failure(Code.OVERLOADED, "this node is rejecting writes: disk full"))


class ScriptedNode:
    """Returns the given responses in order."""

    def __init__(self, *answers: Any) -> None:
        self.answers, self.messages = [*answers], list[Any]()

    async def __call__(self, message: Any, deadline_ms: int) -> Any:
        self.messages.append(message)
        return self.answers.pop(0)

    async def call(self, message: Any, deadline_ms: int) -> Any:
        return await send_with_retries(self, message, deadline_ms)

    table_by_name = builtin(1).table
