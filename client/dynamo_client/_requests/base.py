"""The steps that all requests share: locating an item, deadlines and asking a coordinator."""

from typing import Any, Final

from dynamo.errors import Failure, KeyTooLarge, Overloaded, ValueTooLarge
from dynamo.messages.kv import OUTCOME_REQUEST
from dynamo.model.types import OperationId, TableId
from dynamo.ring import partition_of, token_of
from dynamo.util.tuples import new_tuple
from dynamo_client._cluster.admission import SHED
from dynamo_client._cluster.router import Router
from dynamo_client._requests.arguments import as_key, as_timeout_ms
from dynamo_client._requests.coordinated import GRACE_MS, CoordinatedCall
from dynamo_client._requests.first_round import FirstRound
from dynamo_client._requests.handles import ItemLocation
from dynamo_client.caching.own_writes import record_write

_EMPTY: Final = b""


class Requests:
    """The base of `Gets`, `Puts` and `Operations`."""

    def __init__(self, router: Router, first_round: FirstRound) -> None:
        self.router, self.first_round = router, first_round
        self._calls, self._clock, self._bulk = router.calls, router.clock, router.calls.bulk
        self._valid_timeout_ms: object = 1
        """The last timeout that was validated. Most requests pass the same object."""

    def place(
        self, id: TableId, raw_key: object, raw_sort_key: object, strict: bool = False
    ) -> ItemLocation:
        """Validate an item's keys and find its partition. Raises KeyTooLarge, InvalidRequest."""
        view, key, sort_key = self.router.view, as_key(raw_key), _EMPTY
        if not key or len(key) > view.limits.key_bytes_max:
            size_max = view.limits.key_bytes_max
            raise KeyTooLarge(f"the key has {len(key)} bytes, it must have 1 to {size_max}")
        if raw_sort_key is not _EMPTY:
            sort_key, size_max = as_key(raw_sort_key), view.limits.sort_key_bytes_max
            if len(sort_key) > size_max:
                raise KeyTooLarge(f"the sort key has {len(sort_key)} bytes, at most {size_max}")
        table = view.tables.get(id) or view.table_by_id(id)
        partition = partition_of(token_of(table.id, key), view.ring.partitions)
        return new_tuple(ItemLocation, (table, key, sort_key, partition, strict))

    def is_impossible_key(self, key: object) -> bool:
        """Return whether a str or bytes key is one that no item can have."""
        try:
            encoded = key.encode() if isinstance(key, str) else key
        except UnicodeEncodeError:
            return True
        size_max = self.router.view.limits.key_bytes_max
        return isinstance(encoded, bytes) and not 0 < len(encoded) <= size_max

    def check(self, place: ItemLocation, payload: bytes | None) -> None:
        """Raise ValueTooLarge if the payload exceeds the table's limit."""
        if payload is not None:
            size_max = place.table.value_bytes_max or self.router.view.limits.value_bytes_max
            if len(payload) > size_max:
                raise ValueTooLarge(f"the value has {len(payload)} bytes, at most {size_max}")

    def reject_if_overloaded(self, deadline_ms: float) -> None:
        """Raise Overloaded if a new request would only be built to be rejected."""
        if self._calls.early_rejections and self._calls.sheds_early(deadline_ms):
            raise Overloaded(SHED)

    def deadline_ms(self, timeout_ms: Any) -> float:
        """Return the deadline of an operation that starts now. Raises InvalidRequest, Closed."""
        if timeout_ms is not self._valid_timeout_ms:
            as_timeout_ms(timeout_ms)
            self._valid_timeout_ms = timeout_ms
        self._calls.require_usable()
        return self._calls.now_ms() + float(timeout_ms)

    def extend_deadline(self, deadline_ms: float) -> float:
        """Return the deadline for learning a write's outcome; see `GRACE_MS`."""
        if not self.router.has_embedded_store():
            return deadline_ms
        return max(deadline_ms, self._calls.now_ms() + GRACE_MS)

    def left_ms(self, deadline_ms: float) -> float:
        return deadline_ms - self._calls.now_ms()

    async def ask_coordinator(
        self,
        kind: int,
        body: tuple[Any, ...],
        place: ItemLocation,
        needed: int,
        deadline_ms: float,
        *,
        has_last_resort: bool = False,
    ) -> Any:
        """Return the response to a request that has no operation id. Raises DynamoError."""
        response = self.first_round.request(
            kind, body, place, deadline_ms, needed, has_last_resort=has_last_resort
        )
        if type(response) is CoordinatedCall:
            response = await self._calls.join(response)
        if type(response) is Failure:
            raise response.error()
        return response

    async def outcome(self, place: ItemLocation, operation: OperationId, deadline_ms: float) -> str:
        """Return `applied`, `not applied` or `unknown`. Raises DynamoError."""
        body = (place.table.id, place.key, place.sort_key, operation)
        response = await self.ask_coordinator(OUTCOME_REQUEST, body, place, 1, deadline_ms)
        state: str = response.state
        if state == "applied":  # perhaps after the write had failed, and on one replica only
            record_write(place.table.name, place.key, place.sort_key, 1)
        return state
