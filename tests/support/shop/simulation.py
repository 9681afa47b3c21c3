"""The real servicers in virtual time, with a lossy network and crashing processes."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from contextvars import Context, ContextVar, copy_context
from copy import copy
from random import Random
from typing import Any

from timing.virtual_loop import passing

from dynamo_client import DynamoError
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument, PeerFailed, ShopError
from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.failures import code_of
from dynamo_shop.runtime.flags import Flags
from dynamo_shop.runtime.peers import missing_peers_error
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.registry import SERVICES
from shop.store import Fault, MemoryStore

EPOCH_MS = 10**12
_IN_PROCESS: ContextVar[Process | None] = ContextVar("process", default=None)
"""The process that owns the current task; child tasks inherit it."""
FAULTS = (Fault.REFUSED, Fault.LOST, Fault.ACK_LOST, Fault.LATE)


class SimulatedShop:
    """Processes that each run the same services on one faulty store."""

    def __init__(
        self,
        seed: int,
        *,
        faults: float,
        others: dict[str, Any] | None = None,
        services: Collection[str] = tuple(name for name in SERVICES if name != "search"),  # threads
    ) -> None:
        """`others` maps service names to fake servicers."""
        self.services = {name: each for name, each in SERVICES.items() if name in services}
        self.flags = Flags()
        self.operations: Counter[tuple[str, bool]] = Counter()
        """Store operations by (table, is_write)."""
        self.rng, self.faults = Random(seed), faults
        self.store = MemoryStore(self._inject_fault)
        self.crash_rate = 0.0
        """Probability that a process crashes just before or after a saga save."""
        self.others = others or {}
        self.processes: list[Process] = []

    def start(self) -> Process:
        asyncio.get_running_loop().set_task_factory(_task_of_process)
        process = Process(self)
        self.processes.append(process)
        return process

    def wall_ms(self) -> int:
        """Every process has the same clock."""
        return int(asyncio.get_running_loop().time() * 1000) + EPOCH_MS

    def draw_fault(self) -> bool:
        return self.rng.random() < self.faults

    async def delay(self) -> None:
        """Simulate network latency with a long tail."""
        mean_s = 0.2 if self.rng.random() < 0.01 else 0.002
        await passing(self.rng.expovariate(1 / mean_s))

    async def _inject_fault(self, table: str, writes: bool) -> Fault | None:
        self.operations[table, writes] += 1
        await self.delay()
        process = _IN_PROCESS.get()
        may_die = self.crash_rate and writes and table == "shop_saga"
        if process and may_die and self.rng.random() < self.crash_rate:
            process.kill()
            if self.rng.random() < 0.5:
                await asyncio.sleep(0)  # crash now, not at the next await
        return self.rng.choice(FAULTS) if self.draw_fault() else None


class Process:
    """A simulated process; `kill` cancels all its tasks."""

    def __init__(self, shop: SimulatedShop) -> None:
        self._shop = shop
        self.is_alive = True
        self.host = ServiceHost(Calls(), shop.store, self, shop.wall_ms, shop.flags)  # type: ignore[arg-type]
        self.servicers = {name: each.make(self.host) for name, each in shop.services.items()}
        self.servicers |= shop.others
        self._tasks: dict[asyncio.Task[Any], None] = {}  # ordered for determinism
        for name, service in shop.services.items():
            if service.work is not None and name not in shop.others:
                self.run(self._run_background(service.work, self.servicers[name]))

    def run(self, coroutine: Any) -> asyncio.Task[Any]:
        """Start a task owned by this process."""
        context = copy_context()
        context.run(_IN_PROCESS.set, self)
        return asyncio.get_running_loop().create_task(coroutine, context=context)

    def add(self, task: asyncio.Task[Any]) -> None:
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        if not self.is_alive:
            task.cancel()

    def kill(self) -> None:
        self.is_alive = False
        for task in list(self._tasks):
            task.cancel()

    def stub(self, name: str, kind: object) -> _Stub:
        """Like `Peers.stub`, but routes each call to a random live process."""
        return _Stub(self._shop, name)

    def missing(self, *names: str) -> list[str]:
        shop = self._shop
        return [n for n in names if n in SERVICES and n not in (*shop.services, *shop.others)]

    def address(self, name: str) -> str:
        return "127.0.0.1:1"

    async def _run_background(self, work: Callable[[Any], Awaitable[None]], servicer: Any) -> None:
        while True:
            try:
                await work(servicer)
            except ShopError, DynamoError:
                await passing(1)


def _task_of_process(
    loop: asyncio.AbstractEventLoop, coroutine: Any, context: Context | None = None
) -> asyncio.Task[Any]:
    task = asyncio.Task(coroutine, loop=loop, context=context)
    process = (context or copy_context()).get(_IN_PROCESS)
    if process is not None:
        process.add(task)
    return task


class _Stub:
    """A simulated gRPC stub."""

    def __init__(self, shop: SimulatedShop, name: str) -> None:
        self._shop, self._name = shop, name

    def __getattr__(self, method: str) -> Callable[..., Awaitable[Any]]:
        async def call(request: Any, timeout: float) -> Any:
            try:
                async with asyncio.timeout(timeout):
                    return await self._call(method, request, timeout * 1000)
            except TimeoutError:
                raise PeerFailed("DEADLINE_EXCEEDED", "LATE", "no answer", True) from None

        return call

    async def _call(self, method: str, request: Any, timeout_ms: float) -> Any:
        shop = self._shop
        if self._name in SERVICES and self._name not in (*shop.services, *shop.others):
            raise missing_peers_error([self._name])
        request = copy(request)  # as serialization does
        await shop.delay()
        alive = [process for process in shop.processes if process.is_alive]
        if not alive or shop.draw_fault():
            raise PeerFailed("UNAVAILABLE", "LOST", "the request was lost", True)
        process = shop.rng.choice(alive)
        servicer = process.servicers[self._name]
        handler = getattr(type(servicer), method)
        answer = process.run(
            getattr(handler, "__wrapped__", handler)(servicer, request, timeout_ms)
        )
        try:
            done = await answer
        except asyncio.CancelledError:
            caller: Any = asyncio.current_task()
            if process.is_alive or caller.cancelling():
                raise
            raise PeerFailed("UNAVAILABLE", "DIED", "the process died", True) from None
        except (ShopError, DynamoError) as error:
            raise _to_peer_error(error) from None
        await shop.delay()
        if shop.draw_fault():
            raise PeerFailed("UNAVAILABLE", "LOST", "the answer was lost", True)
        return copy(done)


def _to_peer_error(error: ShopError | DynamoError) -> PeerFailed:
    """Translate an error as a gRPC round trip would."""
    reason = error.reason if isinstance(error, ShopError) else error.kind
    unknown = not isinstance(error, FailedPrecondition | InvalidArgument)
    failure = PeerFailed(code_of(error).name, reason, str(error), unknown)
    failure.field = error.field if isinstance(error, InvalidArgument) else ""
    return failure
