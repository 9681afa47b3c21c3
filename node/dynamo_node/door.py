"""The door between the gRPC edge and its node: messages in, answers out, nothing of gRPC.

The daemon implements it by acting as one of its own clients; a test may put anything behind it.
"""

from collections.abc import Awaitable, Callable
from typing import Protocol, TypeAlias

from dynamo.config import ClusterConfig, TableConfig
from dynamo.errors import Failure
from dynamo.messages import AskOutcome, Failed, Get, GetDone, OutcomeDone, Put, PutDone
from dynamo.messages_batches import BatchDone, BatchGet, BatchPut
from dynamo.messages_expiry import Touch, TouchDone
from dynamo.messages_members import AskChange, ChangeIs
from dynamo.messages_query import Query, QueryDone, QueryKeys
from dynamo.messages_streams import Watch, WatchDone
from dynamo.messages_strong import StrongDone, StrongGet, StrongPut, StrongTouch
from dynamo.messages_versions import StrongVersions, VersionsDone

Request: TypeAlias = (
    Put
    | Get
    | AskOutcome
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
    | AskChange
)
Done: TypeAlias = (
    PutDone
    | GetDone
    | OutcomeDone
    | QueryDone
    | TouchDone
    | WatchDone
    | StrongDone
    | BatchDone
    | VersionsDone
    | ChangeIs
)
Answer: TypeAlias = Done | Failed
Ask: TypeAlias = Callable[[Request, int], Awaitable[Answer | Failure]]
"""(message, deadline_ms) -> what the node says, or why the edge did not ask it."""


class Door(Protocol):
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
