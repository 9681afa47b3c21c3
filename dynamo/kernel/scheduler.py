"""Scheduling of the components that are off the put and get path.

Polling some 25 components for their deadlines after every event would slow down puts and gets.
Deadlines are therefore cached, and refreshed when a component is called. A request on the hot path
only sets `dirty`, which causes a full poll within `POLL_INTERVAL_MS`.
"""

from collections.abc import Sequence
from typing import Any, TypeVar

from dynamo.component import Component, Decision, Handler
from dynamo.model.types import Instant, NodeId

POLL_INTERVAL_MS = 50.0
"""The longest delay before work caused by a request, such as a new hint, is noticed. Raising it:
less polling under load; lowering it: such work starts sooner."""

ComponentT = TypeVar("ComponentT", bound=Component)


class Scheduler(Component):
    """Presents many components as one, calling them in a fixed order."""

    def __init__(self, components: Sequence[Component]) -> None:
        self.components = tuple(components)
        self._timed = [each for each in components if type(each).deadline is not Component.deadline]
        self._admitting = [
            each for each in components if type(each).admitted is not Component.admitted
        ]
        self._deadlines: dict[Component, float | None] = {}
        self._stale = dict.fromkeys(self._timed)
        """Components whose cached deadline may be out of date."""
        self._earliest_ms: float | None = None
        self._next_poll_ms = 0.0
        self.dirty = True
        """Something happened that may have changed any component's deadline."""

    def wake(self, component: ComponentT) -> ComponentT:
        """Invalidate the cached deadline of a component that is about to be called; return it."""
        self._stale[component] = None
        self.dirty = True
        return component

    def handlers(self) -> dict[type[Any], Handler]:
        handlers: dict[type[Any], Handler] = {}
        for component in self.components:
            for message_type, handler in component.handlers().items():
                assert message_type not in handlers, f"{message_type.__name__} has two handlers"
                handlers[message_type] = self._wrap_handler(component, handler)
        return handlers

    def deadline(self) -> float | None:
        if self._stale:
            stale, self._stale = self._stale, {}
            for component in stale:
                self._deadlines[component] = component.deadline()
            deadlines = [due_ms for due_ms in self._deadlines.values() if due_ms is not None]
            self._earliest_ms = min(deadlines, default=None)
        if self.dirty and (self._earliest_ms is None or self._next_poll_ms < self._earliest_ms):
            return self._next_poll_ms
        return self._earliest_ms

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Advance the components whose deadlines have passed."""
        decisions: list[Decision] = []
        due_ms = self.deadline()
        if due_ms is None or now_ms < due_ms:
            return decisions
        if now_ms < self._next_poll_ms:
            for component in self._timed:
                due_ms = self._deadlines[component]
                if due_ms is not None and due_ms <= now_ms:
                    decisions += _advance_if_due(self.wake(component), up, now_ms)
            return decisions
        for component in self._timed:
            decisions += _advance_if_due(component, up, now_ms)
        self._stale = dict.fromkeys(self._timed)
        self._next_poll_ms, self.dirty = now_ms + POLL_INTERVAL_MS, False
        return decisions

    def advance_all(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Advance every component, because a peer connected or an epoch began."""
        self._stale = dict.fromkeys(self._timed)
        return [decision for each in self.components for decision in each.advance(up, now_ms)]

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        self._stale = dict.fromkeys(self._timed)
        return [
            decision for each in self.components for decision in each.lost(node, reason, now_ms)
        ]

    def client_disconnected(self, client: int) -> None:
        for component in self.components:
            component.client_disconnected(client)

    def fail_in_flight(self, now_ms: float) -> list[Decision]:
        return [decision for each in self.components for decision in each.fail_in_flight(now_ms)]

    def tables_changed(self) -> None:
        for component in self.components:
            self.wake(component).tables_changed()

    def admitted(self) -> int:
        return sum([component.admitted() for component in self._admitting])

    def validate(self) -> None:
        for component in self.components:
            component.validate()

    def status(self, now_ms: float) -> dict[str, Any]:
        merged: dict[str, Any] = {}
        for component in self.components:
            entries = component.status(now_ms)
            duplicates = merged.keys() & entries.keys()
            assert not duplicates, f"duplicate status keys: {duplicates}"
            merged |= entries
        return merged

    def _wrap_handler(self, component: Component, handler: Handler) -> Handler:
        def handle(source: Any, message: Any, now: Instant) -> Sequence[Decision]:
            self._stale[component], self.dirty = None, True  # `wake`, without a call per message
            return handler(source, message, now)

        return handle


def _advance_if_due(component: Component, up: set[NodeId], now_ms: float) -> Sequence[Decision]:
    due_ms = component.deadline()
    return () if due_ms is None or now_ms < due_ms else component.advance(up, now_ms)
