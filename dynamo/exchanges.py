"""Runs exchanges with peers, each written as a generator that reads from top to bottom.

    ask = Ask([Broadcast(owners, request)], TIMEOUT_MS)
    yield ask                       # sends the requests, and waits
    yield Send(client, summarize(ask.replies))

Invariant: a task is resumed exactly once for each `Ask` that it yields: when every request has a
reply, when `enough` says so, or at the timeout. A lost link is a refusal. Later replies are
ignored. A round needs new request ids, unless a late reply to the previous one should count.

The end of the epoch raises `Interrupted` in every task. One that serves a client catches it.
"""

from collections.abc import Callable, Generator, Iterable, Sequence
from heapq import heappop, heappush
from typing import Any, NamedTuple, TypeAlias, TypeVar

from dynamo.component import Component, Decision, Handler
from dynamo.messages.events import Broadcast, Send
from dynamo.messages.registry import Message
from dynamo.model.types import Instant, NodeId
from dynamo.util.timers import Alarm


class Reply(NamedTuple):
    """The fields are the arguments of `Component`'s methods for responses."""

    node: NodeId
    id: int
    record: bytes | None = None
    cause: str = ""
    """Why the request was refused; empty if it was not."""
    is_same: bool = False
    message: Message | None = None
    """A response of any other kind."""


Enough: TypeAlias = Callable[[Reply], object]
"""Gets each reply, and returns whether to stop waiting for the others."""


def is_refusal(reply: Reply) -> bool:
    return bool(reply.cause)


class Ask:
    """Requests to peers, and their replies. Without a recipient, the task continues at once."""

    __slots__ = ("enough", "pending", "replies", "timeout_ms", "unsent")

    def __init__(
        self, requests: Iterable[Send | Broadcast], timeout_ms: float, enough: Enough | None = None
    ) -> None:
        self.timeout_ms, self.enough = timeout_ms, enough
        self.unsent: list[Send | Broadcast] = []
        self.pending: list[tuple[Any, int]] = []
        """The node and the id of each request that has no reply."""
        self.replies: list[Reply] = []
        for request in requests:
            self.add(request)

    def add(self, request: Send | Broadcast) -> None:
        to, message = request
        if to:
            self.unsent.append(request)
            for node in to if isinstance(to, tuple) else (to,):
                self.pending.append((node, message[1]))

    def extend(self, timeout_ms: float, enough: Enough | None = None) -> Ask:
        """Yield the result to go on waiting for the pending requests."""
        self.timeout_ms, self.enough = timeout_ms, enough
        return self

    def list_silent(self) -> list[NodeId]:
        return [node for node, _ in self.pending]

    def has_failed(self) -> bool:
        """Return whether any request was refused or has no reply."""
        return bool(self.pending) or any(map(is_refusal, self.replies))


class Pause(Ask):
    """Waits for a time. With 0, the task continues in the component's next `advance`."""

    __slots__ = ()

    def __init__(self, duration_ms: float) -> None:
        super().__init__((), duration_ms)


class Interrupted(Exception):
    """The task must end without another wait."""


Result = TypeVar("Result")
Steps: TypeAlias = Generator[Ask | Decision, None, Result]
"""Part of a task. A decision that it yields is carried out without a wait."""
Task: TypeAlias = Steps[None]


class _Wait(NamedTuple):
    until_ms: float
    number: int
    task: Task
    ask: Ask


class Exchanges(Component):
    """A component whose work is a set of tasks. It must bound their number itself."""

    def __init__(self, alarm: Alarm | None = None) -> None:
        """A component that runs outside the scheduler passes the node's `alarm`."""
        self.now_ms = 0.0
        """The time of the event that the running task is handling."""
        self.tasks: dict[Task, _Wait] = {}
        """The waiting tasks, by the start of their waits."""
        self.requests: dict[tuple[NodeId, int], _Wait] = {}
        self._timeouts: list[tuple[float, int, Task]] = []
        """A heap. It includes waits that have ended, so it must not refer to their replies."""
        self._alarm, self._waits = alarm, 0

    def start(self, task: Task, now_ms: float) -> list[Decision]:
        """Run a task until its first wait."""
        self.now_ms = now_ms
        return self._run(task, next(task, None))

    def time_out_oldest(self, now_ms: float) -> list[Decision]:
        return self.start(self._end_wait(next(iter(self.tasks.values()))), now_ms)

    def interrupt(self, task: Task, now_ms: float) -> list[Decision]:
        self._end_wait(self.tasks[task])
        self.now_ms = now_ms
        try:
            return self._run(task, task.throw(Interrupted()))
        except Interrupted, StopIteration:
            return []

    def on_response(self, source: NodeId, response: Message, now: Instant) -> list[Decision]:
        """The handler for responses that are not a replica's."""
        return self._take(Reply(source, response[1], message=response), now.monotonic_ms)

    def intercept(self, otherwise: Handler) -> Handler:
        """Return a handler for a kind of response that another component awaits too."""

        def handle(source: NodeId, response: Message, now: Instant) -> Sequence[Decision]:
            is_awaited = (source, response[1]) in self.requests
            return (self.on_response if is_awaited else otherwise)(source, response, now)

        return handle

    def answered(
        self, node: NodeId, id: int, record: bytes | None, now_ms: float
    ) -> list[Decision]:
        return self._take(Reply(node, id, record), now_ms)

    def acknowledged(
        self, node: NodeId, id: int, record: bytes | None, whole: bool, now_ms: float
    ) -> list[Decision]:
        return self._take(Reply(node, id, record), now_ms)

    def same(self, node: NodeId, id: int, now_ms: float) -> list[Decision]:
        return self._take(Reply(node, id, is_same=True), now_ms)

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Decision]:
        return self._take(Reply(node, id, cause=cause or "refused"), now_ms)

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        ids = [id for each, id in self.requests if each == node]
        return [each for id in ids for each in self.refused(node, id, reason, now_ms)]

    def fail_in_flight(self, now_ms: float) -> list[Decision]:
        return [each for task in list(self.tasks) for each in self.interrupt(task, now_ms)]

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        due: list[_Wait] = []
        while (wait := self._find_earliest()) is not None and wait.until_ms <= now_ms:
            heappop(self._timeouts)
            due.append(wait)
        return [each for wait in due for each in self.start(self._end_wait(wait), now_ms)]

    def deadline(self) -> float | None:
        wait = self._find_earliest() if self._timeouts else None
        return None if wait is None else wait.until_ms

    def _find_earliest(self) -> _Wait | None:
        while self._timeouts:
            _, number, task = self._timeouts[0]
            if (wait := self.tasks.get(task)) is not None and wait.number == number:
                return wait
            heappop(self._timeouts)
        return None

    def _take(self, reply: Reply, now_ms: float) -> list[Decision]:
        request = reply[:2]
        if (wait := self.requests.pop(request, None)) is None:
            return []
        ask, self.now_ms = wait.ask, now_ms
        ask.pending.remove(request)
        ask.replies.append(reply)
        if (ask.enough is not None and ask.enough(reply)) or not ask.pending:
            return self.start(self._end_wait(wait), now_ms)
        return []

    def _end_wait(self, wait: _Wait) -> Task:
        del self.tasks[wait.task]
        wait.ask.enough = None  # It may refer to the `Ask`, which forms a cycle.
        for request in wait.ask.pending:
            del self.requests[request]
        return wait.task

    def _run(self, task: Task, step: Ask | Decision | None) -> list[Decision]:
        decisions: list[Decision] = []
        while step is not None:
            if not isinstance(step, Ask):
                decisions.append(step)
            elif step.pending or type(step) is Pause:
                decisions += step.unsent
                step.unsent.clear()
                self._waits += 1
                wait = self.tasks[task] = _Wait(
                    self.now_ms + step.timeout_ms, self._waits, task, step
                )
                self.requests |= dict.fromkeys(step.pending, wait)
                heappush(self._timeouts, wait[:3])
                if len(self._timeouts) > 2 * len(self.tasks) + 64:  # a long wait hides ended ones
                    self._timeouts = sorted([each[:3] for each in self.tasks.values()])
                if self._alarm is not None:
                    self._alarm.note_timer(wait.until_ms)
                break
            step = next(task, None)
        return decisions
