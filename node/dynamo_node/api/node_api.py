"""The door between the gRPC edge and its node: messages in, answers out, nothing of gRPC.

The daemon implements it by acting as one of its own clients; a test may put anything behind it.
"""

from collections.abc import Awaitable, Callable
from typing import Protocol, TypeAlias

from dynamo.config import ClusterConfig, TableConfig
from dynamo.errors import Failure
from dynamo.messages.batch import BatchGet, BatchPut, BatchResponse
from dynamo.messages.kv import (
    Failed,
    Get,
    GetResponse,
    OutcomeRequest,
    OutcomeResponse,
    Put,
    PutResponse,
)
from dynamo.messages.membership import AdminRequest, AdminResponse
from dynamo.messages.query import Query, QueryKeys, QueryResponse
from dynamo.messages.stream import Watch, WatchResponse
from dynamo.messages.strong import StrongGet, StrongPut, StrongResponse, StrongTouch
from dynamo.messages.ttl import Touch, TouchResponse
from dynamo.messages.versions import StrongVersions, VersionsResponse

Request: TypeAlias = (
    Put
    | Get
    | OutcomeRequest
    | Query
    | QueryKeys
    | Touch
    | Watch
    | StrongPut
    | StrongGet
    | StrongTouch
    | BatchPut
    | BatchGet
    | StrongVersions
    | AdminRequest
)
Done: TypeAlias = (
    PutResponse
    | GetResponse
    | OutcomeResponse
    | QueryResponse
    | TouchResponse
    | WatchResponse
    | StrongResponse
    | BatchResponse
    | VersionsResponse
    | AdminResponse
)
Answer: TypeAlias = Done | Failed
Ask: TypeAlias = Callable[[Request, int], Awaitable[Answer | Failure]]
"""(message, deadline_ms) -> what the node says, or why the edge did not ask it."""


class NodeApi(Protocol):
    """What an edge needs of a node."""

    config: ClusterConfig

    async def call(self, message: Request, deadline_ms: int) -> Answer:
        """The node's answer, also where it is `Failed`; whoever implements it fills in the id.

        `deadline_ms` is the caller's remaining time, and stands in the message too. The edge gives
        up a little after it. The call may be cancelled at any time, because its client left; what
        the node has begun then goes on, and its answer is dropped.
        """

    def table_by_name(self, name: str) -> TableConfig | None:
        """The table called `name`, if any."""

    def tables(self) -> tuple[TableConfig, ...]:
        """All that are in force."""
