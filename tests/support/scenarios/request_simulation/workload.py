"""Sends random requests, and checks each result against its item's history."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context
from typing import Any, NamedTuple

from simulator.simulated_loop import Simulation

from dynamo.errors import CorruptData, DynamoError, Unavailable
from dynamo.testing.cluster.store import Violation
from dynamo.transactions.errors import TransactionCancelled, TransactionConflict
from dynamo_client import Conflict, Database
from dynamo_node.api.errors import RequestFailed
from scenarios.request_simulation.callers import CALLERS, CLIENT, Caller
from scenarios.request_simulation.history import Item, Kind, Outcome
from scenarios.request_simulation.node_api import NodeServices

SINGLE, CONCURRENT, BATCH = SHAPES = "single", "concurrent", "batch"
KEYS = 16
"""The items in use in each table."""
WRITES_PER_ITEM = 60
"""A counter has a bit for each write."""
THINK_MS = 60.0
TIMEOUTS_MS = (100, 400, 400, 1200)
LOOKUP_SHARE = 0.2
"""The share of unknown writes whose outcome is looked up."""
FINAL_READS, FINAL_TIMEOUT_MS, RETRY_MS = 30, 2000, 200.0
EXPECTED_ERRORS = (Unavailable, CorruptData, TransactionConflict, TransactionCancelled)


class Path(NamedTuple):
    """One way to send a request."""

    entry: str
    kind: Kind
    shape: str
    verb: str

    def __str__(self) -> str:
        return f"{self.entry}, {self.kind}: {self.shape} {self.verb}"


PATHS = tuple(
    Path(entry, kind, shape, verb)
    for kind, callers in CALLERS.items()
    for entry, caller in callers.items()
    for verb in ("get", "put")
    for shape in SHAPES
    if shape != BATCH or hasattr(caller, f"batch_{verb}")
)


class Client(NamedTuple):
    db: Database
    context: Context
    """Determines the machine from which it connects."""


class Workload:
    def __init__(
        self,
        simulation: Simulation,
        paths: tuple[Path, ...],
        clients: dict[str, list[Client]],
        nodes: NodeServices,
        counts: Counter[str],
    ) -> None:
        """`clients` has the clients of each entry point that is not in a node."""
        self._simulation, self._world, self._paths = simulation, simulation.world, paths
        self._clients, self._nodes, self._counts = clients, nodes, counts
        self._rng, self._is_healed = self._world.rng("requests"), False
        self.items = {kind: [] for kind in Kind if any(path.kind is kind for path in paths)}

    async def work(self, until_ms: float) -> None:
        """Send one request after another."""
        rng = self._rng
        while self._world.now < until_ms:
            await self._simulation.passing(rng.uniform(0, THINK_MS))
            path = rng.choice(self._paths)
            items = self._list_candidates(path)
            most = KEYS if path.verb == "get" else KEYS // 2
            size = 1 if path.shape == SINGLE else rng.randint(3, most)
            if len(items) >= size:
                await self._request(path, rng.sample(items, size), rng.choice(TIMEOUTS_MS))

    async def read_all(self) -> None:
        """Check every item of a healed cluster."""
        self._is_healed = True
        for kind, items in self.items.items():
            path = Path(next(iter(CALLERS[kind])), kind, CONCURRENT, "get")
            for first in range(0, len(items), KEYS):
                for _ in range(FINAL_READS):
                    if await self._request(path, items[first : first + KEYS], FINAL_TIMEOUT_MS):
                        break
                    await self._simulation.passing(RETRY_MS)
                else:
                    raise Violation(f"{path} still fails after healing")

    def _list_candidates(self, path: Path) -> list[Item]:
        """Return the items that a request may use, after replacing those that are used up."""
        items = self.items[path.kind]
        if path.verb == "get":
            return [item for item in items if item.number][-KEYS:]
        writes = 1 if path.kind is Kind.ROWS else WRITES_PER_ITEM
        for _ in range(KEYS - sum(item.number < writes for item in items)):
            items.append(Item(path.kind, b"k%d" % len(items)))
        return [item for item in items if item.number < writes and not item.is_busy]

    async def _request(self, path: Path, items: list[Item], timeout_ms: int) -> bool:
        """Return whether the request succeeded for every item."""
        clients = self._clients.get(path.entry)
        host, context = self._rng.choice(clients) if clients else (self._nodes.choose(), None)
        if host is None:
            return False
        caller = CALLERS[path.kind][path.entry](host, path.kind, timeout_ms)
        began_ms, is_fresh = self._world.now, self._is_healed or path.kind is not Kind.SLOPPY
        required = {item: item.required if is_fresh else frozenset() for item in items}
        for item in items if path.verb == "put" else ():
            item.begin_write()

        async def finish(item: Item, result: Any) -> bool:
            request = f"{path} from {began_ms:.1f} to {self._world.now:.1f} ms"
            self._world.note(request, item.key, f"#{item.number}", "->", repr(result))
            is_done = not _is_failure(result, request)
            self._counts[str(path)] += is_done and not self._is_healed
            if path.verb == "put":
                outcome = await self._find_outcome(caller, item, result, is_done)
                self._counts[f"{path.entry}, writes: {outcome}"] += 1
                item.end_write(outcome, request if is_done else f"{request}: {result!r}")
            elif is_done:
                item.check_read(caller.decode(result), required[item], request)
            return is_done

        return all(await asyncio.create_task(_send(caller, path, items, finish), context=context))

    async def _find_outcome(
        self, caller: Caller, item: Item, result: Any, is_done: bool
    ) -> Outcome:
        if is_done:
            return Outcome.ACKNOWLEDGED if caller.accept(item, result) else Outcome.NOT_APPLIED
        if not (isinstance(result, Unavailable | RequestFailed) and result.failure.unknown):
            return Outcome.NOT_APPLIED
        operation_id = item.kind is not Kind.TRANSACTIONAL and getattr(result, "operation_id", "")
        if operation_id and self._rng.random() < LOOKUP_SHARE:
            db, context = self._rng.choice(self._clients[CLIENT])
            with suppress(Unavailable, CorruptData):
                state = await asyncio.create_task(db.outcome(operation_id), context=context)
                self._counts[f"outcome lookups: {state}"] += 1
                # An applied write stays unknown here, because a lookup returns no context.
                if state == Outcome.NOT_APPLIED:
                    return Outcome.NOT_APPLIED
        return Outcome.UNKNOWN


async def _send(
    caller: Caller, path: Path, items: list[Item], finish: Callable[[Item, Any], Awaitable[bool]]
) -> list[bool]:
    """Pass each item's result or error to `finish` as soon as it is known."""

    async def call(method: str, argument: Any) -> Any:
        try:
            return await getattr(caller, method)(argument)
        except DynamoError as error:
            return error

    async def send_alone(item: Item) -> bool:
        return await finish(item, await call(path.verb, item))

    if path.shape != BATCH:
        return await asyncio.gather(*map(send_alone, items))
    results = await call(f"batch_{path.verb}", items)
    if isinstance(results, DynamoError):
        results = [results] * len(items)
    return await asyncio.gather(*(finish(*each) for each in zip(items, results, strict=True)))


def _is_failure(result: Any, request: str) -> bool:
    """Raises Violation for an error that blames the caller, because every request is valid."""
    if not isinstance(result, DynamoError) or isinstance(result, Conflict):
        return False
    error = result.failure.error() if isinstance(result, RequestFailed) else result
    if not isinstance(error, EXPECTED_ERRORS):
        raise Violation(f"{request} was rejected with {error!r}")
    return True
