"""Runs the tasks of one pass, so that several requests are in flight."""

from collections import deque

from dynamo.exchanges import Exchanges, Reply
from dynamo.messages.events import Send
from dynamo.repair.passes.puller import Puller


class RunningPass(Exchanges):
    """The started tasks of a `Puller`."""

    def __init__(self, puller: Puller) -> None:
        super().__init__()
        self.puller, self.has_failed = puller, False
        self._unsent: deque[Send] = deque()
        """The requests that wait for an earlier one's response."""

    def is_over(self) -> bool:
        """Return whether every task has run to its end."""
        return not (self.has_failed or self.tasks or self.puller.tasks)

    def step(self, reply: Reply | None, now_ms: float) -> list[Send]:
        """Resume tasks and start new ones. Raises PassFailed, CorruptData."""
        puller, unsent = self.puller, self._unsent
        decisions = [] if reply is None else self._take(reply, now_ms)
        decisions += self.advance(set(), now_ms)
        while puller.tasks and len(self.tasks) < puller.tasks_max:
            decisions += self.start(puller.tasks.pop(), now_ms)
        unsent += [each for each in decisions if isinstance(each, Send)]
        sends: list[Send] = []
        while unsent and len(self.requests) - len(unsent) < puller.requests_max:
            sends.append(unsent.popleft())
        return sends
