"""What tables and documents are made of: a client's own operations, or those of a session."""

from collections.abc import Coroutine, Sequence
from typing import Any, Protocol

from dynamo.messages.query import QueryResponse
from dynamo.messages.stream import WatchResponse
from dynamo.model.ranges import KeyRange, RangeScan
from dynamo.model.types import ItemKey, NodeId
from dynamo_client._requests.batch.items import Found
from dynamo_client._requests.batch.operations import Write, Written
from dynamo_client._requests.operations import Handle, Wanted, Within
from dynamo_client.item import Item


class ItemOperations(Protocol):
    """Reading and writing one item."""

    def left_ms(self, deadline_ms: float) -> float:
        """How much of a deadline is left."""

    def deadline_ms(self, timeout_ms: object) -> float:
        """The deadline of an operation that begins now."""

    def get(
        self, of: Handle, whose: object, whose_sort: object, r: object, within: Within
    ) -> Coroutine[Any, Any, Item]:
        """What R replicas have of an item."""

    def put(
        self,
        of: Handle,
        whose: object,
        whose_sort: object,
        value: object,
        context: object,
        w: object,
        within: Within,
    ) -> Coroutine[Any, Any, bytes]:
        """The context after the write."""

    def get_batch(
        self, of: Handle, keys: Sequence[tuple[object, object]], r: object, within: Within
    ) -> Coroutine[Any, Any, list[Found]]:
        """The same as `get` for many items."""

    def put_batch(
        self, of: Handle, writes: Sequence[Write], w: object, within: Within
    ) -> Coroutine[Any, Any, list[Written]]:
        """The same as `put` for many items."""

    def touch(
        self, of: Handle, whose: object, whose_sort: object, w: object, within: Within
    ) -> Coroutine[Any, Any, bool]:
        """Whether there was a value, which lives on."""

    def walk(self, of: Handle, wanted: Wanted) -> RangeScan:
        """Where a query or a scan begins."""

    def page(
        self, of: Handle, span: KeyRange, limit: int, r: Any, within: Within
    ) -> Coroutine[Any, Any, QueryResponse]:
        """The first items of a span."""

    def changed(
        self, of: Handle, cursor: bytes, tried: list[NodeId], waits: bool
    ) -> Coroutine[Any, Any, WatchResponse]:
        """Which items were written behind a cursor."""

    def current(self, of: Handle, key: ItemKey, within: Within) -> Coroutine[Any, Any, Item]:
        """An item that was written, with its bytes."""


class Carried(Protocol):
    """A session, as one call is given it."""

    def instead_of(self, usual: ItemOperations) -> ItemOperations:
        """Its operations. Raises InvalidRequest if the table's are of another connection."""
