"""The whole shop in virtual time: the servicers' own code, between them a network that loses what
is said, and processes that die.

Peers.stub(name, …).Method(request) ─▶ lost? ─▶ the servicer of one of the processes ─▶ answer lost?
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import Context, ContextVar, copy_context
from random import Random
from typing import Any

from shop_store import Fault, MemoryStore
from virtual_loop import passing

from dynamo_client import DynamoError
from dynamo_shop.domain.errors import PeerFailed, Precluded, Refused, ShopError
from dynamo_shop.runtime.failures import code_of
from dynamo_shop.runtime.service import Host
from dynamo_shop.services import SERVICES

EPOCH_MS = 10**12
_IN_PROCESS: ContextVar["Process | None"] = ContextVar("process", default=None)
"""Whose a task is: it dies with it, and so does what it begins."""
FAULTS = (Fault.REFUSED, Fault.LOST, Fault.UNTOLD, Fault.LATE)


class ShopInOne:
    """Processes that each have all services, on one store with faults."""

    def __init__(self, seed: int, *, faults: float, others: dict[str, Any] | None = None) -> None:
        """`others`: servicers that stand for services which are not ours, by name."""
        self.chance, self.faults = Random(seed), faults
        self.store = MemoryStore(self._disturb)
        self.deaths = 0.0
        """Of the saves of sagas: their process dies just before, or just after."""
        self.others = others or {}
        self.processes: list[Process] = []

    def start(self) -> "Process":
        """One more process."""
        asyncio.get_running_loop().set_task_factory(_task_of_process)
        process = Process(self)
        self.processes.append(process)
        return process

    def wall_ms(self) -> int:
        """Every process has the same clock."""
        return int(asyncio.get_running_loop().time() * 1000) + EPOCH_MS

    def goes_wrong(self) -> bool:
        """Whether the next thing does."""
        return self.chance.random() < self.faults

    async def delay(self) -> None:
        """A message on its way, seldom slow."""
        mean_s = 0.2 if self.chance.random() < 0.01 else 0.002
        await passing(self.chance.expovariate(1 / mean_s))

    async def _disturb(self, table: str, writes: bool) -> Fault | None:
        await self.delay()
        process = _IN_PROCESS.get()
        may_die = self.deaths and writes and table == "shop_saga"
        if process and may_die and self.chance.random() < self.deaths:
            process.kill()
            if self.chance.random() < 0.5:
                await asyncio.sleep(0)  # here it ends; else where it waits next
        return self.chance.choice(FAULTS) if self.goes_wrong() else None


class Process:
    """All services in one process; `kill` ends what it does in the middle."""

    def __init__(self, shop: ShopInOne) -> None:
        self._shop = shop
        self.is_alive = True
        host: Any = Host(None, shop.store, self, shop.wall_ms)  # type: ignore[arg-type]
        self.servicers = {name: service.make(host) for name, service in SERVICES.items()}
        self.servicers |= shop.others
        self._tasks: dict[asyncio.Task[Any], None] = {}  # in order: a seed is one run
        for name, service in SERVICES.items():
            if service.work is not None and name not in shop.others:
                self.run(self._working(service.work, self.servicers[name]))

    def run(self, act: Any) -> "asyncio.Task[Any]":
        """Something that dies with the process."""
        context = copy_context()
        context.run(_IN_PROCESS.set, self)
        return asyncio.get_running_loop().create_task(act, context=context)

    def add(self, task: "asyncio.Task[Any]") -> None:
        """A task that this process began."""
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        if not self.is_alive:
            task.cancel()

    def kill(self) -> None:
        """As `kill -9` does."""
        self.is_alive = False
        for task in list(self._tasks):
            task.cancel()

    def stub(self, name: str, kind: object) -> "_Stub":
        """What `Peers` has: any process that is alive answers."""
        return _Stub(self._shop, name)

    def missing(self, *names: str) -> list[str]:
        """All are there."""
        return []

    def address(self, name: str) -> str:
        """Nobody listens anywhere."""
        return "127.0.0.1:1"

    async def _working(self, work: Callable[[Any], Awaitable[None]], servicer: Any) -> None:
        while True:
            try:
                await work(servicer)
            except (ShopError, DynamoError):
                await passing(1)


def _task_of_process(
    loop: asyncio.AbstractEventLoop, act: Any, context: Context | None = None
) -> "asyncio.Task[Any]":
    task = asyncio.Task(act, loop=loop, context=context)
    process = (context or copy_context()).get(_IN_PROCESS)
    if process is not None:
        process.add(task)
    return task


class _Stub:
    """The methods of a service, as its clients see them."""

    def __init__(self, shop: ShopInOne, name: str) -> None:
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
        await shop.delay()
        alive = [process for process in shop.processes if process.is_alive]
        if not alive or shop.goes_wrong():
            raise PeerFailed("UNAVAILABLE", "LOST", "the request was lost", True)
        process = shop.chance.choice(alive)
        servicer = process.servicers[self._name]
        handler = getattr(type(servicer), method)
        answer = process.run(
            getattr(handler, "__wrapped__", handler)(servicer, request, timeout_ms)
        )
        try:
            done = await answer
        except asyncio.CancelledError:
            if process.is_alive:
                raise
            raise PeerFailed("UNAVAILABLE", "DIED", "the process died", True) from None
        except (ShopError, DynamoError) as error:
            raise _as_peers_see(error) from None
        await shop.delay()
        if shop.goes_wrong():
            raise PeerFailed("UNAVAILABLE", "LOST", "the answer was lost", True)
        return done


def _as_peers_see(error: ShopError | DynamoError) -> PeerFailed:
    """What gRPC would make of it."""
    reason = error.reason if isinstance(error, ShopError) else error.kind
    unknown = not isinstance(error, Precluded | Refused)
    return PeerFailed(code_of(error).name, reason, str(error), unknown)
