"""Runs the tasks of one pass, so that several requests are in flight."""

from collections import deque

from dynamo.messages.events import Send
from dynamo.messages.registry import Message
from dynamo.model.types import NodeId
from dynamo.repair.passes.puller import Ask, Pause, Puller, Steps

TASKS_MAX = 16
"""Concurrent tasks of a pass. Raising it speeds up a catch-up, with more bytes in flight."""


class RunningPass:
    """The started tasks of a `Puller`. Each waits for a response or for a time."""

    def __init__(self, puller: Puller) -> None:
        self.puller = puller
        self._asking: dict[int, tuple[Steps[None], Ask, float]] = {}
        """By request id, oldest first, each with its deadline."""
        self._paused: dict[Steps[None], float] = {}
        self._unsent: deque[Ask] = deque()
        """The requests of `_asking` that wait for an earlier one's response."""

    def is_over(self) -> bool:
        return not (self._asking or self._paused or self.puller.tasks)

    def count_tasks(self) -> int:
        return len(self._asking) + len(self._paused)

    def waits_for(self, node: NodeId, id: int | None = None) -> bool:
        """Return whether this request to a node, or any, is open."""
        if id is None:
            return any(ask.node == node for _, ask, _ in self._asking.values())
        return id in self._asking and self._asking[id][1].node == node

    def has_timed_out(self, now_ms: float) -> bool:
        return any(due_ms <= now_ms for _, _, due_ms in self._asking.values())

    def deadline(self) -> float | None:
        timeouts = [due_ms for _, _, due_ms in self._asking.values()]
        return min([*timeouts, *self._paused.values()], default=None)

    def advance(self, now_ms: float) -> list[Send]:
        """Resume the tasks whose pause has ended, and start new ones. Raises CorruptData."""
        sends: list[Send] = []
        for task in [task for task, due_ms in self._paused.items() if due_ms <= now_ms]:
            del self._paused[task]
            sends += self._resume(task, None, now_ms)
        while self.puller.tasks and self.count_tasks() < (1 if self.puller.is_local else TASKS_MAX):
            sends += self._resume(self.puller.tasks.pop(), None, now_ms)
        return sends

    def answer(self, response: Message, now_ms: float) -> list[Send] | None:
        """Resume the task of an open request; None if that is no response to it."""
        task, ask, _ = self._asking[response[1]]
        if type(response) is not ask.response_type:
            return None
        del self._asking[response[1]]
        sends = [Send(*self._unsent.popleft()[:2])] if self._unsent else []
        return sends + self._resume(task, response, now_ms) + self.advance(now_ms)

    def close(self) -> None:
        for task in [*self._paused, *(task for task, _, _ in self._asking.values())]:
            task.close()

    def _resume(self, task: Steps[None], response: Message | None, now_ms: float) -> list[Send]:
        try:
            step = task.send(response)
        except StopIteration:
            return []
        if isinstance(step, Pause):
            self._paused[task] = now_ms + step.ms
            return []
        self._asking[step.message[1]] = task, step, now_ms + self.puller.response_timeout_ms
        if len(self._asking) > self.puller.requests_max:
            self._unsent.append(step)
            return []
        return [Send(step.node, step.message)]
