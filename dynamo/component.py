"""The interface between the kernel and the state machines of a node.

    a message in handlers() ────────────▶ its handler
    a replica response with its tag ────▶ acknowledged, answered, same or refused
    Tick, PeerUp ─▶ advance      PeerDown ─▶ lost      ClientGone ─▶ gone      new epoch ─▶ give_up

A component performs no network I/O. It returns decisions, which the kernel carries out in order.
"""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, TypeAlias

from dynamo.messages.events import Effect
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId
from dynamo.pacing import Governor, Job, Pace


class NeedsRepair(NamedTuple):
    """Start read repair: the item's replicas differ, or the local one is corrupt."""

    key: ItemKey


class AllAgree(NamedTuple):
    """Every owner holds exactly this record durably, so its history gaps can be compacted."""

    key: ItemKey
    record: bytes


class Rebuilt(NamedTuple):
    """The partition counts for reads again; persist that after its records."""

    partition: PartitionId


Decision: TypeAlias = Effect | NeedsRepair | AllAgree | Rebuilt
"""An effect for the runtime, or work for another component of this node."""

Handler: TypeAlias = Callable[[Any, Any, Instant], Sequence[Decision]]
"""(source, message, now) -> decisions."""


class OnDurable:
    """A store token whose callback, `then(now_ms)`, runs once the write is durable.

    The callback must not begin a write with another one, which could outlast a past kernel.
    """

    __slots__ = ("needs_sync", "then")

    def __init__(
        self, then: Callable[[float], Sequence[Decision]], needs_sync: bool = False
    ) -> None:
        """`needs_sync`: sync the log first, even with `interval` durability."""
        self.then, self.needs_sync = then, needs_sync

    def __repr__(self) -> str:
        return "Durable"  # No address, so simulator traces are reproducible.


def clear_attributes(instance: object) -> None:
    """Drop what an object refers to. The attributes of a compiled class are not affected."""
    getattr(instance, "__dict__", {}).clear()


class Component:
    """Base class with no-op defaults. All `now_ms` values are monotonic.

    Responses can be late or duplicated, so a component must ignore ids it is not waiting for.
    """

    __slots__ = ()  # No instance layout, so that mypyc-compiled classes can inherit from it.

    tag: int | None = None
    """The tag of its replica requests' ids, if any (dynamo.coordination.request_ids)."""
    is_self_contained: bool = False
    """Whether its messages and timers leave the deadlines of all other components alone."""

    def handlers(self) -> dict[type[Any], Handler]:
        """Return the handlers of the message types it owns. Called once per kernel."""
        return {}

    def acknowledged(
        self, node: NodeId, id: int, record: bytes | None, whole: bool, now_ms: float
    ) -> Sequence[Decision]:
        """Handle a durable ReplicaPut.

        `record` is the merge result if it differs from what was sent. `whole` is False if the
        replica is rebuilding the partition.
        """
        return []

    def answered(
        self, node: NodeId, id: int, record: bytes | None, now_ms: float
    ) -> Sequence[Decision]:
        """Handle the record returned for a ReplicaGet."""
        return []

    def same(self, node: NodeId, id: int, now_ms: float) -> Sequence[Decision]:
        """Handle a replica's report that its data matches the digest in the request."""
        return []

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> Sequence[Decision]:
        """Handle a replica's refusal of a request."""
        return []

    def deadline(self) -> float | None:
        """Return when `advance` should next be called, or None."""
        return None

    def advance(self, up: set[NodeId], now_ms: float) -> Sequence[Decision]:
        """Run the work that is due. May be called early, for example when a peer connects."""
        return []

    def lost(self, node: NodeId, reason: str, now_ms: float) -> Sequence[Decision]:
        """Stop waiting for a peer whose link closed."""
        return []

    def client_disconnected(self, client: int) -> None:
        """Release what is held for a client whose connection closed."""

    def fail_in_flight(self, now_ms: float) -> Sequence[Decision]:
        """Fail client requests in flight on an epoch change; clients retry against the new ring."""
        return []

    def dismantle(self) -> None:
        """Break its reference cycles, once its past kernel is unused (dynamo.kernel.teardown).

        A compiled class that is in a cycle with its own parts must override this.
        """
        clear_attributes(self)

    def tables_changed(self) -> None:
        """Refresh what is derived from the tables, after a revision changed them in place."""

    def admitted(self) -> int:
        """Return how many admission control slots it holds."""
        return 0

    def validate(self) -> None:
        """Assert its invariants. Called by tests and the simulator."""

    def status(self, now_ms: float) -> dict[str, Any]:
        """Return its entries for the node's status. Keys must be unique within the node."""
        return {}


class PacedComponent(Component):
    """A background job. The scheduler times its calls, and delays `advance` during a pause."""

    pace = Pace()
    job = Job(Governor(), pace)
    """Replaced by the scheduler. Without one, a step never ends."""
