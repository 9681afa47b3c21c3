"""Scheduling of the components that are off the put and get path.

Polling some 45 components for their deadlines after every event would slow down puts and gets.
Deadlines are therefore cached, and refreshed when a component is called. An event can also give
work to a component that it does not call, so it sets `dirty`, which causes a full poll within
`POLL_INTERVAL_MS`. The heartbeats of an idle node do not.

Each call of a `PacedComponent` is one of its steps (dynamo.pacing).
"""

from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import Any, TypeVar

from dynamo.component import Component, Decision, Handler, PacedComponent
from dynamo.messages.registry import SPECS
from dynamo.model.types import Instant, NodeId
from dynamo.pacing import Governor, Job
from dynamo.util.timers import Alarm

POLL_INTERVAL_MS = 50.0
"""The longest delay before work caused by a request, such as a new hint, is noticed. Raising it:
less polling under load; lowering it: such work starts sooner."""
IDLE_POLL_INTERVAL_MS = 1000.0
"""After this long, a Tick polls even if nothing is `dirty`, for work that no event announces, such
as that of a disk with room again. Lowering it: an idle node uses more CPU."""

ComponentT = TypeVar("ComponentT", bound=Component)


class Scheduler(Component):
    """Presents many components as one, calling them in a fixed order."""

    def __init__(self, components: Sequence[Component], alarm: Alarm, governor: Governor) -> None:
        self.components, self._alarm, self._governor = tuple(components), alarm, governor
        self._paced = [each for each in components if isinstance(each, PacedComponent)]
        for paced in self._paced:
            paced.job = Job(governor, paced.pace)
        self._timed = [each for each in components if type(each).deadline is not Component.deadline]
        self._admitting = [
            each for each in components if type(each).admitted is not Component.admitted
        ]
        contained = {
            kind for each in components if each.is_self_contained for kind in each.handlers()
        }
        self._contained_kinds = {
            kind for kind, spec in SPECS.items() if spec.message_type in contained
        }
        self._deadlines: dict[Component, float] = {}
        """Only of the components that have one."""
        self._stale = dict.fromkeys(self._timed)
        """Components whose cached deadline may be out of date."""
        self._lagging: list[Component] | None = None
        self._earliest_ms = inf
        self._polled_ms = -POLL_INTERVAL_MS
        self.dirty = True
        """Something happened that may have changed any component's deadline."""
        alarm.is_outdated = True

    def wake(self, component: ComponentT) -> ComponentT:
        """Invalidate the cached deadline of a component that is about to be called; return it."""
        self._stale[component] = None
        self.dirty = self._alarm.is_outdated = True
        return component

    def run_step(
        self,
        component: PacedComponent,
        now_ms: float,
        step: Callable[..., Sequence[Decision]],
        *arguments: object,
    ) -> Sequence[Decision]:
        """Wake a job, and return `step(*arguments)` as one of its steps."""
        return self.wake(component).job.run_step(now_ms, step, *arguments)

    def request_poll(self) -> None:
        """Have every component's deadline read within `POLL_INTERVAL_MS`."""
        self.dirty = True
        self._alarm.note_timer(self._polled_ms + POLL_INTERVAL_MS)

    def note_messages(self, messages: Sequence[tuple[Any, ...]]) -> None:
        """Request a poll, unless all of these valid messages were for self-contained components."""
        for raw in messages:
            if raw[0] not in self._contained_kinds:
                self.request_poll()
                return

    def handlers(self) -> dict[type[Any], Handler]:
        handlers: dict[type[Any], Handler] = {}
        for component in self.components:
            is_timed = component in self._timed
            for message_type, handler in component.handlers().items():
                assert message_type not in handlers, f"{message_type.__name__} has two handlers"
                handlers[message_type] = self._wrap(component, handler) if is_timed else handler
        return handlers

    def deadline(self) -> float | None:
        due_ms = self._refresh()
        if self.dirty:
            return min(due_ms, self._polled_ms + POLL_INTERVAL_MS)
        return None if due_ms == inf else due_ms

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Advance the components whose deadlines have passed."""
        decisions: list[Decision] = []
        self._poll_if_due(now_ms)
        if self._refresh() <= now_ms:
            due = [each for each, due_ms in self._deadlines.items() if due_ms <= now_ms]
            for component in sorted(due, key=self._timed.index):
                self._stale[component] = None
                self.dirty = self.dirty or not component.is_self_contained
                decisions += _advance_if_due(component, up, now_ms)
            self._poll_if_due(now_ms)  # spares an idle node a second Tick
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
        find_share = self._governor.find_share
        shares = {each.pace.kind: round(find_share(each.pace), 3) for each in self._paced}
        merged: dict[str, Any] = {"background_share": shares}
        for component in self.components:
            entries = component.status(now_ms)
            duplicates = merged.keys() & entries.keys()
            assert not duplicates, f"duplicate status keys: {duplicates}"
            merged |= entries
        return merged

    def measure_lags(self, now_ms: float) -> dict[str, Any]:
        """Return the status of only the components that report a lag, which is far cheaper."""
        if self._lagging is None:
            self._lagging = [
                each
                for each in self.components
                if any(key.endswith("_lag_ms") for key in each.status(now_ms))
            ]
        return {key: value for each in self._lagging for key, value in each.status(now_ms).items()}

    def _poll_if_due(self, now_ms: float) -> None:
        if now_ms >= self._polled_ms + (POLL_INTERVAL_MS if self.dirty else IDLE_POLL_INTERVAL_MS):
            self._stale = dict.fromkeys(self._timed)
            self._polled_ms, self.dirty = now_ms, False

    def _refresh(self) -> float:
        """Read the stale deadlines, and return the earliest of all."""
        if self._stale:
            stale, self._stale, deadlines = self._stale, {}, self._deadlines
            for component in stale:
                if (due_ms := _find_deadline(component)) is not None:
                    deadlines[component] = due_ms
                elif component in deadlines:
                    del deadlines[component]
            self._earliest_ms = min(deadlines.values(), default=inf)
        return self._earliest_ms

    def _wrap(self, component: Component, handler: Handler) -> Handler:
        if isinstance(component, PacedComponent):
            return partial(self._handle_paced, component, handler)

        def handle(source: Any, message: Any, now: Instant) -> Sequence[Decision]:
            self._stale[component], self._alarm.is_outdated = None, True  # `wake`, without a call
            return handler(source, message, now)

        return handle

    def _handle_paced(
        self, component: PacedComponent, handler: Handler, source: Any, message: Any, now: Instant
    ) -> Sequence[Decision]:
        return self.run_step(component, now.monotonic_ms, handler, source, message, now)


def _find_deadline(component: Component) -> float | None:
    due_ms = component.deadline()
    if due_ms is not None and isinstance(component, PacedComponent):
        return max(due_ms, component.job.resume_ms)
    return due_ms


def _advance_if_due(component: Component, up: set[NodeId], now_ms: float) -> Sequence[Decision]:
    if (due_ms := _find_deadline(component)) is None or now_ms < due_ms:
        return ()
    if isinstance(component, PacedComponent):
        return component.job.run_step(now_ms, component.advance, up, now_ms)
    return component.advance(up, now_ms)
