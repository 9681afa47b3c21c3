"""The virtual-time event loop. Events run earliest first, with ties in scheduling order.

Invariant: the same seed and code produce the same events. So nothing in the simulator reads a real
clock or depends on hash order, and each component draws from its own RNG stream.
"""

from collections.abc import Callable
from heapq import heappop, heappush
from random import Random
from typing import Any

from dynamo.model.types import Instant
from dynamo.util.tuples import new_tuple

START_WALL_MS = 1_700_000_000_000

Trace = Callable[[str], None]


class World:
    """The virtual clock and its event queue."""

    def __init__(self, seed: int, trace: Trace | None = None) -> None:
        self.seed = seed
        self.now = 0.0
        """Monotonic milliseconds since the beginning."""
        self.events = 0
        self.trace = trace
        self.has_cold_disks = False
        """Whether reads miss the page cache. Set it before any node starts."""
        self.counts_load = False
        """Whether nodes count their requests, and so check a sample of reads for staleness."""
        self._heap: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._sequence = 0

    def rng(self, purpose: str) -> Random:
        """Return an independent RNG stream, determined by the seed and `purpose`."""
        return Random(f"{self.seed} {purpose}")

    def at(self, delay_ms: float, call: Callable[..., None], *arguments: Any) -> None:
        """Schedule a call `delay_ms` from now."""
        self._sequence += 1
        heappush(self._heap, (self.now + delay_ms, self._sequence, call, arguments))

    def run_until(self, time_ms: float) -> None:
        """Run every event that is due by `time_ms`."""
        heap = self._heap
        while heap and heap[0][0] <= time_ms:
            self.now, _, call, arguments = heappop(heap)
            self.events += 1
            call(*arguments)
        self.now = max(self.now, time_ms)

    def run_step[T](self, node: str, cause: object, step: Callable[..., T], *arguments: Any) -> T:
        """Run what a real node runs on its event loop in one go. A benchmark may time it."""
        return step(*arguments)

    def note(self, *parts: object) -> None:
        """Write a trace line. The parts are formatted only when tracing is on."""
        if self.trace is not None:
            self.trace(f"{self.now:11.3f} {' '.join(map(str, parts))}")


class WallClock:
    """A machine's wall clock, with an adjustable offset."""

    rate = 1.0
    """Speed relative to virtual time."""

    def __init__(self, world: World, offset_ms: float = 0.0) -> None:
        self._world = world
        self.offset_ms = offset_ms

    def wall_ms(self) -> int:
        """Return this machine's Unix time in ms."""
        return START_WALL_MS + int(self._world.now * self.rate + self.offset_ms)

    def instant(self) -> Instant:
        """Read the monotonic and wall clocks together."""
        now = self._world.now
        return new_tuple(Instant, (now, START_WALL_MS + int(now * self.rate + self.offset_ms)))
