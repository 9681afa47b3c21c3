"""Coalesces concurrent requests into shared messages (design/requests.md#concurrent-requests).

    requests of one event loop iteration ─▶ the same name ─▶ one group ─▶ one call

Invariant: a request is answered as soon as its own result is known, whatever the others of its
group wait for. Otherwise it continues by itself.

Each request of a group takes one of the client's slots. One that finds none free goes alone, and
so faces admission control by itself.
"""

from typing import Any, Final

from dynamo_client._cluster.calls import Call, Calls
from dynamo_client._cluster.scheduler import Future

GROUP_ITEMS_MAX: Final = 32
"""For every N nodes. Raising it saves messages; lowering it lets the client and the nodes work at
the same time."""
GROUP_ITEMS_MIN: Final = 3
"""Fewer requests are cheaper one by one."""
DEADLINE_SPREAD_MS: Final = 5.0
"""The deadlines of a group's requests are at most this much after that of its first."""


class Group:
    """The requests that share a call, for whose future this stands in."""

    def __init__(self, calls: Calls, deadline_ms: float, items_max: int) -> None:
        self.calls, self.deadline_ms, self.items_max = calls, deadline_ms, items_max
        self.futures: list[Future] = []
        self._is_done = False

    def create_call(self) -> Call | None:
        """Return the call that serves the requests, or None to send them one by one."""
        raise NotImplementedError

    def answer_rest(self, ending: Any) -> None:
        """Resolve the futures that are left, given the call's result, or None without a call."""
        raise NotImplementedError

    def count_freed(self) -> int:
        """Return how many requests have freed their slots before the call's end."""
        return 0

    def add_future(self) -> Future:
        future = self.calls.future()
        self.futures.append(future)
        self.calls.grouped += 1
        return future

    def begin(self) -> None:
        call = self.create_call() if self.calls.failure is None else None
        if call is None:
            self.set_result(None)
        else:
            self.calls.begin(call, self.calls.now_ms(), ahead=True)

    def done(self) -> bool:
        return self._is_done

    def result(self) -> None:
        return None

    def set_result(self, ending: Any) -> None:
        assert not self._is_done, "a group ends once"
        self._is_done = True
        self.calls.end_group(len(self.futures), self.count_freed(), ending)
        self.answer_rest(ending)


class Coalescer:
    """Collects groups until the end of the event loop's iteration, while the client is busy."""

    def __init__(self, calls: Calls) -> None:
        self._calls = calls
        self.groups: dict[object, Any] = {}
        """By name, the groups that have not begun."""
        self._count = 0
        """Requests in this iteration."""
        self._was_busy = False

    def should_group(self) -> bool:
        """Count a request, and return whether it should join a group."""
        calls = self._calls
        if not self._count:
            is_idle = not (self._was_busy or calls.in_flight)
            # A blocked caller runs no further iteration, and a span belongs to one caller.
            if is_idle or calls.is_caller_blocked or calls.tracer is not None:
                return False
            calls.call_soon(self.flush)
        self._count += 1
        if calls.has_room_in_group():
            return True
        self.begin_all()
        return False

    def is_busy(self) -> bool:
        """Return whether this iteration or the previous one had enough requests for a group."""
        return self._was_busy or self._count >= GROUP_ITEMS_MIN

    def find(self, name: object, deadline_ms: float) -> Any:
        """Return the group that takes another request, or None if the caller must add one."""
        group = self.groups.get(name)
        if group is None or (
            len(group.futures) < group.items_max
            and 0 <= deadline_ms - group.deadline_ms <= DEADLINE_SPREAD_MS
        ):
            return group
        self.groups.pop(name).begin()
        return None

    def flush(self) -> None:
        """End the iteration."""
        self._was_busy, self._count = self._count >= GROUP_ITEMS_MIN, 0
        self.begin_all()

    def begin_all(self) -> None:
        """Call it before a request goes alone, so that it overtakes none."""
        groups, self.groups = self.groups, {}
        for group in groups.values():
            group.begin()
