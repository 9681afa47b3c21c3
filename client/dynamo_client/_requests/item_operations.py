"""The operations that tables use, implemented by both the client and its sessions."""

from collections.abc import Coroutine, Sequence
from typing import Any, Protocol

from dynamo.messages.query import QueryResponse
from dynamo.messages.stream import WatchResponse
from dynamo.model.ranges import KeyRange, RangeScan
from dynamo.model.types import ItemKey, NodeId, TableId
from dynamo_client._requests.batch.items import ReadResult
from dynamo_client._requests.batch.operations import Write, WriteResult
from dynamo_client._requests.handles import ItemLocation, RangeSelection, TableHandle, TimeLimit
from dynamo_client.item import Item


class ItemOperations(Protocol):
    """See `Operations` and `BatchOperations` for details."""

    def left_ms(self, deadline_ms: float) -> float:
        """Return the time until a deadline."""

    def deadline_ms(self, timeout_ms: object) -> float:
        """Return the deadline of an operation that starts now."""

    def get(
        self, handle: TableHandle, key: object, sort_key: object, r: object, time_limit: TimeLimit
    ) -> Coroutine[Any, Any, Item]:
        """Read an item from R replicas."""

    def put(
        self,
        handle: TableHandle,
        key: object,
        sort_key: object,
        value: object,
        context: object,
        w: object,
        time_limit: TimeLimit,
    ) -> Coroutine[Any, Any, bytes]:
        """Write an item and return its new context."""

    def check_w(self, id: TableId, w: object) -> None:
        """Raise InvalidQuorum unless the table can be written with this W."""

    def place(self, id: TableId, raw_key: object, raw_sort_key: object) -> ItemLocation:
        """Validate an item's keys and find its table."""

    def check(self, place: ItemLocation, payload: bytes | None) -> None:
        """Raise ValueTooLarge if the payload exceeds the table's limit."""

    def is_impossible_key(self, key: object) -> bool:
        """Return whether a str or bytes key is one that no item can have."""

    def check_keys(
        self, id: TableId, keys: Sequence[tuple[object, object]]
    ) -> list[tuple[bytes, bytes]]:
        """Return each (key, sort key) as bytes. Raises InvalidRequest."""

    def get_batch(
        self,
        handle: TableHandle,
        keys: Sequence[tuple[object, object]],
        r: object,
        time_limit: TimeLimit,
    ) -> Coroutine[Any, Any, list[ReadResult]]:
        """Read many items."""

    def put_batch(
        self, handle: TableHandle, writes: Sequence[Write], w: object, time_limit: TimeLimit
    ) -> Coroutine[Any, Any, list[WriteResult]]:
        """Write many items."""

    def touch(
        self, handle: TableHandle, key: object, sort_key: object, w: object, time_limit: TimeLimit
    ) -> Coroutine[Any, Any, bool]:
        """Extend an item's expiry and return whether it exists."""

    def get_and_touch(
        self,
        handle: TableHandle,
        key: object,
        sort_key: object,
        r: object,
        w: object,
        time_limit: TimeLimit,
    ) -> Coroutine[Any, Any, Item]:
        """Extend an item's expiry and return the item."""

    def build_scan(self, handle: TableHandle, selection: RangeSelection) -> RangeScan:
        """Return the starting position of a query or scan."""

    def is_wide(self, scan: RangeScan) -> bool:
        """Return whether this is a scan whose pages may cross regions."""

    def page(
        self, handle: TableHandle, span: KeyRange, limit: int, r: Any, time_limit: TimeLimit
    ) -> Coroutine[Any, Any, QueryResponse]:
        """Read the first items of a key range."""

    def poll_changes(
        self, handle: TableHandle, cursor: bytes, tried: list[NodeId], waits: bool
    ) -> Coroutine[Any, Any, WatchResponse]:
        """Fetch the keys written after a cursor."""

    def current(
        self, handle: TableHandle, key: ItemKey, time_limit: TimeLimit
    ) -> Coroutine[Any, Any, Item]:
        """Read a changed item without decoding it."""


class SessionArgument(Protocol):
    """The `session` argument of a single call."""

    def instead_of(self, usual: ItemOperations) -> ItemOperations:
        """Return the session's operations. Raises InvalidRequest if it uses another connection."""
