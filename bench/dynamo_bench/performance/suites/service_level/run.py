"""One run: four new nodes, the steady load, and each event in turn. Linux only."""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from statistics import median
from tempfile import mkdtemp
from typing import NamedTuple

from dynamo_bench.chaos.operator import CommandFailed, Operator
from dynamo_bench.harness.clients import ClientProcesses
from dynamo_bench.harness.cluster import CannotMeasure, free_base_port
from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_bench.harness.measure import LatencyStats
from dynamo_bench.harness.names import node_names
from dynamo_bench.harness.network.addresses import assign_addresses
from dynamo_bench.harness.nodes import NEW_INTERPRETER, N, NodeGroup, R, W
from dynamo_bench.performance.suites.service_level import load

NAMES = node_names(5)
OBSERVED, FAILING, JOINING = "n1", "n2", "n5"
TABLES = {
    load.LWW: {"id": 1, "n": N, "r": R, "w": W, "conflict_rule": "lww"},
    load.STRONG: {"id": 2, "n": N, "r": R, "w": W, "conflict_rule": "strong"},
}
SHARE = 'dynamo_background_share{kind="snapshot"}'
SHARE_INTERVAL_S, SYNC_INTERVAL_S, HEALTH_INTERVAL_S = 5.0, 0.05, 0.5
SYNC_BYTES = 4096
EVENT_TIMEOUT_S = 600.0


class Plan(NamedTuple):
    keys: int = 200_000
    value_bytes: int = 1024
    rate: float = 500.0
    seconds: float = 20.0
    """Of the quiet period and of the outage. The wait after a start or a join is half as long."""


class Conditions(NamedTuple):
    """What the machine and the nodes did during an event."""

    disk_ms: float
    """The control: the slowest small sync of a process that is no node."""
    share: float | None
    """The median share that one node's governor gave to background work."""
    cores: float
    """The CPU use of all nodes."""


class EventResult(NamedTuple):
    stats: LatencyStats
    messages: dict[str, str]
    """The message of one error of each kind."""
    conditions: Conditions


async def measure(
    directory: Path, plan: Plan, log: Callable[[str], None], python: Sequence[str]
) -> dict[str, EventResult]:
    """Return the results by event. Raises CannotMeasure.

    `python` runs the version that is measured: its nodes, its client and its commands.
    """
    port = free_base_port(nodes=len(NAMES))
    group = NodeGroup(
        directory,
        assign_addresses(NAMES, port, port),
        {},
        joining=[JOINING],
        tables=TABLES,
        timing="lan",
        # With fewer zones than nodes, some nodes would own every partition.
        node_settings={name: {"zone": name} for name in NAMES},
        program=(*python, *NEW_INTERPRETER),
    )
    periods: list[tuple[float, float]] = []
    observed: dict[str, Conditions] = {}
    log(f"loading {plan.keys:,} items, for {plan.rate:,.0f} requests a second")
    async with group as nodes:
        spec = {"seeds": ",".join(nodes.seeds), **plan._asdict()}
        async with ClientProcesses(load.__name__, spec, 1, directory, python) as client:
            await asyncio.sleep(plan.seconds)  # for the checkpoints that follow the loading
            events = _Events(nodes, plan.seconds, python)
            for name, action in events.list_actions().items():
                log(name)
                start_s = time.monotonic()
                observed[name] = await events.observe(name, action)
                periods.append((start_s, time.monotonic()))
            (report,) = await client.all(periods=periods)
    return {
        name: EventResult(LatencyStats.from_json(period["stats"]), period["messages"], conditions)
        for (name, conditions), period in zip(observed.items(), report["periods"], strict=True)
    }


class _Events:
    def __init__(self, nodes: NodeGroup, seconds: float, python: Sequence[str]) -> None:
        self._nodes, self._seconds = nodes, seconds
        self._failing = nodes.by_name[FAILING]
        self._operator = Operator(
            lambda: nodes.seeds, EVENT_TIMEOUT_S, is_low_priority=True, python=python
        )
        self._killed_cpu_s = 0.0

    def list_actions(self) -> dict[str, Callable[[], Awaitable[object]]]:
        """Return the events in order. An action returns when its event is over."""
        run, directory = self._operator.run, self._nodes.directory
        return {
            "quiet": lambda: asyncio.sleep(self._seconds),
            "a backup": lambda: run("backup", "create", str(directory / "backups")),
            "an export": lambda: run("export", load.LWW, str(directory / "export.jsonl")),
            "a node is down": self._stay_down,
            "it returns": self._restart,
            "it loses its disk": self._lose_disk,
            "a node joins": self._join,
            "after the join": lambda: asyncio.sleep(self._seconds / 2),
        }

    async def observe(self, name: str, action: Callable[[], Awaitable[object]]) -> Conditions:
        start_s, cpu_s = time.monotonic(), self._read_cpu_s()
        syncs_s: list[float] = []
        shares: list[float] = []
        samplers = [
            asyncio.create_task(_sample_syncs(self._nodes.directory / "control", syncs_s)),
            asyncio.create_task(self._sample_shares(shares)),
        ]
        try:
            await asyncio.wait_for(action(), EVENT_TIMEOUT_S)
        except TimeoutError:
            raise CannotMeasure(f"{name}: not over after {EVENT_TIMEOUT_S:g} s") from None
        except CommandFailed as error:
            raise CannotMeasure(f"{name}: {error}") from None
        finally:
            for sampler in samplers:
                sampler.cancel()
            await asyncio.wait(samplers)
        cores = (self._read_cpu_s() - cpu_s) / (time.monotonic() - start_s)
        return Conditions(max(syncs_s, default=0) * 1e3, median(shares) if shares else None, cores)

    async def _stay_down(self) -> None:
        await self._kill()
        await asyncio.sleep(self._seconds)

    async def _restart(self) -> None:
        await self._failing.start()
        while not await self._nodes.are_healthy():
            await asyncio.sleep(HEALTH_INTERVAL_S)
        await asyncio.sleep(self._seconds / 2)

    async def _lose_disk(self) -> None:
        await self._kill()
        # Freeing its blocks would burden the disk that the other nodes use too.
        self._failing.directory.rename(mkdtemp(dir=self._nodes.directory))
        await self._restart()

    async def _join(self) -> None:
        await self._nodes.join(JOINING)
        address = self._nodes.seed(JOINING)
        await self._operator.member("commit", "join", JOINING, "--address", address, "--wait")

    async def _kill(self) -> None:
        self._killed_cpu_s += read_cpu_s([self._failing.pid])
        await self._failing.kill()

    def _read_cpu_s(self) -> float:
        running = [node.pid for node in self._nodes.by_name.values() if node.is_up]
        return self._killed_cpu_s + read_cpu_s(running)

    async def _sample_shares(self, shares: list[float]) -> None:
        while True:
            if (share := (await self._nodes.by_name[OBSERVED].metrics()).get(SHARE)) is not None:
                shares.append(share)
            await asyncio.sleep(SHARE_INTERVAL_S)


async def _sample_syncs(path: Path, syncs_s: list[float]) -> None:
    while True:
        syncs_s.append(await asyncio.to_thread(_time_sync, path))
        await asyncio.sleep(SYNC_INTERVAL_S)


def _time_sync(path: Path) -> float:
    start_s, descriptor = time.monotonic(), os.open(path, os.O_CREAT | os.O_WRONLY)
    try:
        os.pwrite(descriptor, bytes(SYNC_BYTES), 0)
        os.fdatasync(descriptor)
    finally:
        os.close(descriptor)
    return time.monotonic() - start_s
