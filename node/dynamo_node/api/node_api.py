"""The interface through which the API services reach their node."""

from collections.abc import Mapping
from contextlib import AbstractContextManager
from typing import Protocol, TypeAlias, runtime_checkable

from dynamo.config import ClusterConfig, TableConfig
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
from dynamo.messages.membership import AdminRequest, AdminResponse, ConfirmEpoch, EpochConfirmed
from dynamo.messages.query import Query, QueryKeys, QueryResponse
from dynamo.messages.stream import Watch, WatchResponse
from dynamo.messages.strong import (
    StrongCount,
    StrongGet,
    StrongIncrement,
    StrongPut,
    StrongResponse,
    StrongTouch,
)
from dynamo.messages.ttl import ConfirmTouch, GetAndTouch, Touch, TouchResponse
from dynamo.messages.versions import StrongVersions, VersionsResponse
from dynamo.security.guard import Guard
from dynamo.transactions.service.server import TransactionService
from dynamo_node.api.status import StatusSource
from dynamo_node.network.tls import NodeTls

Request: TypeAlias = (
    Put
    | Get
    | OutcomeRequest
    | Query
    | QueryKeys
    | Touch
    | GetAndTouch
    | Watch
    | StrongPut
    | StrongGet
    | StrongIncrement
    | StrongTouch
    | BatchPut
    | BatchGet
    | StrongVersions
    | StrongCount
    | AdminRequest
    | ConfirmEpoch
)
Success: TypeAlias = (
    PutResponse
    | GetResponse
    | OutcomeResponse
    | QueryResponse
    | TouchResponse
    | ConfirmTouch
    | WatchResponse
    | StrongResponse
    | BatchResponse
    | VersionsResponse
    | AdminResponse
    | EpochConfirmed
)
Response: TypeAlias = Success | Failed


class NodeApi(Protocol):
    """Implemented by the node, which treats the API as one of its own clients."""

    @property
    def config(self) -> ClusterConfig: ...

    async def call(self, message: Request, deadline_ms: int) -> Response:
        """Return the node's response, which may be `Failed`. The node assigns the message id.

        `deadline_ms` is the caller's remaining time. If the call is cancelled, work that the node
        has started continues and its response is dropped.
        """

    def table_by_name(self, name: str) -> TableConfig | None:
        """Return the table, or None if there is none."""

    def tables(self) -> tuple[TableConfig, ...]:
        """Return the current tables."""


class RpcTracer(Protocol):
    def trace_rpc(self, headers: Mapping[bytes, bytes]) -> AbstractContextManager[None]:
        """Make a gRPC call the current span within the context."""


class ServedNode(NodeApi, Protocol):
    """All that the gRPC server, the HTTP server and the console use of their node."""

    def wall_ms(self) -> int:
        """Return the cluster time in ms since 1970."""

    @property
    def status(self) -> StatusSource: ...

    @property
    def guard(self) -> Guard: ...

    @property
    def tls(self) -> NodeTls | None: ...

    @property
    def tracer(self) -> RpcTracer | None: ...

    @property
    def inactive_fast_paths(self) -> set[str]: ...


@runtime_checkable
class SharedNode(Protocol):
    """A node that has other clients than its API."""

    def has_native_requests(self) -> bool:
        """Return whether a native client has just sent a small request."""


@runtime_checkable
class TransactionalNode(Protocol):
    """A node that serves transactional tables."""

    transaction_service: TransactionService
