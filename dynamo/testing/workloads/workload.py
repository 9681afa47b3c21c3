"""The main workload: closed loops of reads and writes on a few hot keys."""

from collections import deque
from collections.abc import Callable
from itertools import accumulate
from random import Random
from typing import NamedTuple

from dynamo.testing.checkers.history import BLIND, Context, KeyHistory
from dynamo.testing.runner.script import PlannedOperation
from dynamo.testing.workloads.client import Client

CONTEXTS_MAX = 4
"""Contexts kept per key, so that clients can write with stale ones."""
BATCH_ITEMS_MAX = 5
BURST_ITEMS_MAX = 8
THINK_MS = 5.0


class Mix(NamedTuple):
    """Relative weights of the operations; each field names a method of `_Session`."""

    get: float = 20
    get_replicas: float = 12
    update: float = 20
    put_newest: float = 16
    put_old: float = 8
    put_blind: float = 12
    delete: float = 7
    delete_blind: float = 3
    get_blocking: float = 0
    batch: float = 0
    burst: float = 0


DEFAULT_MIX = Mix()


class Workload:
    """Runs the clients until `operations` have started, or replays a script."""

    def __init__(
        self,
        clients: list[Client],
        histories: list[KeyHistory],
        operations: int,
        mix: Mix,
        script: tuple[PlannedOperation, ...] | None = None,
    ) -> None:
        self._sessions = [_Session(self, client, mix) for client in clients]
        self._script = script
        self.planned: list[PlannedOperation] = []
        """The operations started so far."""
        self.histories = histories
        self.key_weights = list(accumulate(1.0 / (rank + 2) for rank in range(len(histories))))
        """Cumulative weights that make some keys hotter than others."""
        self.operations = operations
        self.begun = 0
        self._working = 0

    @property
    def done(self) -> bool:
        """Whether every client has finished."""
        return not self._working and (self._script is not None or self.begun >= self.operations)

    def begin(self) -> None:
        self._working = len(self._sessions)
        for session in self._sessions:
            session.load_script(self._script)
            session.next()

    def finish_client(self) -> None:
        self._working -= 1


class _Session:
    """One client's loop and its recent contexts."""

    def __init__(self, workload: Workload, client: Client, mix: Mix) -> None:
        self._workload, self._client = workload, client
        self._recent_contexts: dict[str, list[Context]] = {}
        self._script: deque[PlannedOperation] | None = None
        self._think_rng = client.world.rng(f"{client.name} thinks")
        self._number = 0
        """The number of the current operation."""
        self._kinds: list[Callable[[KeyHistory], None]] = [
            getattr(self, f"_{name}") for name in Mix._fields
        ]
        self._mix = list(accumulate(mix))

    def load_script(self, script: tuple[PlannedOperation, ...] | None) -> None:
        number = self._client.number
        mine = [planned for planned in script or () if planned.client == number]
        self._script = None if script is None else deque(mine)

    def next(self) -> None:
        """Schedule the next operation after a think time, or at its scripted time."""
        world = self._client.world
        if self._script is not None:
            if not self._script:
                self._workload.finish_client()
                return
            planned = self._script.popleft()
            world.at(max(0.0, planned.at_ms - world.now), self._begin, planned.number)
            return
        if self._workload.begun >= self._workload.operations:
            self._workload.finish_client()
            return
        world.at(self._think_rng.expovariate(1 / THINK_MS), self._begin, self._number + 1)

    @property
    def _rng(self) -> Random:
        return self._client.rng

    def _begin(self, number: int) -> None:
        workload, client = self._workload, self._client
        workload.begun += 1
        self._number = number
        client.rng = client.world.rng(f"{client.name} operation {number}")
        workload.planned.append(PlannedOperation(client.number, number, client.world.now))
        (history,) = self._rng.choices(workload.histories, cum_weights=workload.key_weights)
        (kind,) = self._rng.choices(self._kinds, cum_weights=self._mix)
        kind(history)

    def _get(self, history: KeyHistory) -> None:
        self._client.read(history, self._save_context(history))

    def _get_replicas(self, history: KeyHistory) -> None:
        self._client.read_replicas(history, self._save_context(history))

    def _get_blocking(self, history: KeyHistory) -> None:
        self._client.read(history, self._save_context(history), blocking=True)

    def _batch(self, history: KeyHistory) -> None:
        """Read or write several items of one table in a batch."""
        rng, table = self._rng, history.table
        same_table = [each for each in self._workload.histories if each.table == table]
        chosen = rng.sample(same_table, min(len(same_table), rng.randint(2, BATCH_ITEMS_MAX)))
        one_done = self._count_down(len(chosen))
        kind = rng.choice(("put", "get", "get replicas"))

        def begin() -> None:
            for each in chosen:
                then = self._save_context(each, one_done)
                if kind == "put":
                    context = self._contexts(each)[-1]
                    self._client.write(each, self._payload(), context, then)
                elif kind == "get":
                    self._client.read(each, then, node=node)
                else:
                    self._client.read_replicas(each, then)

        node = rng.choice(self._client.owners(history))
        self._client.send_batched(begin)

    def _burst(self, history: KeyHistory) -> None:
        """Send separate puts of one table in one frame, which the coordinator coalesces."""
        same_table = [each for each in self._workload.histories if each.table == history.table]
        chosen = self._rng.choices(same_table, k=self._rng.randint(3, BURST_ITEMS_MAX))
        one_done = self._count_down(len(chosen))

        def begin() -> None:
            for index, each in enumerate(chosen):
                then, payload = self._save_context(each, one_done), b"%d/" % index + self._payload()
                self._client.write(each, payload, self._contexts(each)[-1], then)

        self._client.send_in_one_frame(begin)

    def _count_down(self, items: int) -> Callable[[], None]:
        """Count `items` as begun; return a callback that continues once all have called it."""
        self._workload.begun += items - 1

        def one_done() -> None:
            nonlocal items
            items -= 1
            if not items:
                self.next()

        return one_done

    def _update(self, history: KeyHistory) -> None:
        read = self._client.read if self._rng.random() < 0.5 else self._client.read_replicas
        read(history, lambda context: self._write_after(history, context, self._payload()))

    def _put_newest(self, history: KeyHistory) -> None:
        self._put(history, self._contexts(history)[-1])

    def _put_old(self, history: KeyHistory) -> None:
        self._put(history, self._rng.choice(self._contexts(history)))

    def _put_blind(self, history: KeyHistory) -> None:
        self._put(history, BLIND)

    def _delete(self, history: KeyHistory) -> None:
        self._client.read(history, lambda context: self._write_after(history, context, None))

    def _delete_blind(self, history: KeyHistory) -> None:
        self._client.write(history, None, BLIND, self._save_context(history))

    def _put(self, history: KeyHistory, context: Context) -> None:
        self._client.write(history, self._payload(), context, self._save_context(history))

    def _write_after(
        self, history: KeyHistory, context: Context | None, payload: bytes | None
    ) -> None:
        """Finish a read-modify-write, unless the read failed."""
        if context is None:
            self.next()
            return
        self._workload.begun += 1
        self._client.write(history, payload, context, self._save_context(history))

    def _contexts(self, history: KeyHistory) -> list[Context]:
        return self._recent_contexts.get(history.name) or [BLIND]

    def _save_context(
        self, history: KeyHistory, on_done: Callable[[], None] | None = None
    ) -> Callable[[Context | None], None]:
        """Return a callback that saves the context, then runs `on_done` or the next operation."""

        def then(context: Context | None) -> None:
            if context is not None:
                kept = self._recent_contexts.setdefault(history.name, [])
                kept.append(context)
                del kept[:-CONTEXTS_MAX]
            (on_done or self.next)()

        return then

    def _payload(self) -> bytes:
        payload = f"{self._client.name}-{self._number}".encode()
        return payload.ljust(self._rng.choice((0, 0, 0, 100, 600)), b".")
