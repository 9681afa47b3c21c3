"""Measures the anti-entropy of a strong table, against that of an lww table (`behind --strong`).

    catch-up     n3 misses writes, returns, and is stopped as soon as it has compared all its trees
    under load   the same for the strong table, with client p99 before and meanwhile
    comparison   what comparing equal replicas costs, before and after the strong table has grown

No client reads the missed items. They are counted in n3's own store.
"""

import asyncio
import time
from collections.abc import Sequence
from itertools import batched, count
from pathlib import Path
from typing import NamedTuple

from dynamo_bench.chaos.lifecycle.waiting import Problem, Violation, eventually
from dynamo_bench.harness.cluster import CannotMeasure, free_base_port
from dynamo_bench.harness.concurrency import for_each, raise_first_error
from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_bench.harness.logs import Log
from dynamo_bench.harness.measure import LatencyStats
from dynamo_bench.harness.network.addresses import assign_addresses
from dynamo_bench.harness.nodes import NodeGroup
from dynamo_bench.harness.output import Check
from dynamo_bench.harness.stores import read_payloads
from dynamo_bench.performance.suites import catch_up
from dynamo_bench.performance.suites.catch_up import LAGGING_NODE, NAMES, CatchUpPlan
from dynamo_bench.performance.suites.large.cluster import has_compared_all
from dynamo_client import RAW, Database, connect

STRONG, LWW = "strong", "lww"
TABLES = {STRONG: {"id": 1, "conflict_rule": STRONG}, LWW: {"id": 2, "conflict_rule": LWW}}
BATCH_KEYS, BATCHES_IN_FLIGHT, BATCH_TIMEOUT_MS = 60, 4, 60_000
"""A slow or stopped node turns a batch into single writes. The client sheds none of these while
fewer than `concurrency_limit.LIMIT_MIN` are in flight."""
COMPARISONS = 8
COMPARISON_GAP_S = 1.0
FIRST_POLL_S = 2.0
REPAIRED = "dynamo_keys_repaired_total"
RATE_RATIO_MIN, P99_RATIO_MAX, COST_RATIO_MAX = 0.25, 1.5, 1.5


class CatchUp(NamedTuple):
    seconds: float
    """From the node's being ready until it has copied as many items as it missed."""
    held: int
    """How many of the missed items its store has when it reports being in sync."""


class ComparisonCost(NamedTuple):
    """Of all nodes, for one comparison and the idle COMPARISON_GAP_S that it starts."""

    keys: int
    messages: float
    bytes: float
    cpu_ms: float


class StrongCatchUpResult(NamedTuple):
    catch_ups: dict[str, CatchUp]
    """Of STRONG, LWW and `loaded`."""
    before: LatencyStats
    during: LatencyStats
    small: ComparisonCost
    large: ComparisonCost

    def as_json(self) -> dict[str, object]:
        return {
            "catch_ups": {name: each._asdict() for name, each in self.catch_ups.items()},
            "before": self.before.as_json(),
            "meanwhile": self.during.as_json(),
            "comparisons": [self.small._asdict(), self.large._asdict()],
        }

    def describe(self) -> list[str]:
        lines = [
            f"{name}: {held:,} keys in {seconds:.1f} s, {held / seconds:,.0f} a second"
            for name, (seconds, held) in self.catch_ups.items()
        ]
        return lines + [
            f"idle comparison of {keys:,} keys: {messages:,.0f} messages, {size:,.0f} bytes, "
            f"{cpu_ms:,.0f} ms of CPU time"
            for keys, messages, size, cpu_ms in (self.small, self.large)
        ]


def build_checks(result: StrongCatchUpResult, plan: CatchUpPlan) -> list[Check]:
    lacking = sum(plan.keys - each.held for each in result.catch_ups.values())
    failed = sum(result.during.errors.values())
    lww_s = result.catch_ups[LWW].seconds
    rates = {
        "catch-up rate to lww": lww_s / result.catch_ups[STRONG].seconds,
        "the same under load, to lww without": lww_s / result.catch_ups["loaded"].seconds,
    }
    slowdown = result.during.p99_ms / result.before.p99_ms
    ceilings = {"p99 meanwhile to before": (slowdown, P99_RATIO_MAX)}
    for name, at in ("messages", 1), ("bytes", 2), ("CPU time", 3):
        growth = result.large[at] / result.small[at]
        ceilings[f"idle comparison's {name}, large to small"] = growth, COST_RATIO_MAX
    return [
        Check("missed items that n3's store lacks", lacking, "", "0", lacking == 0),
        *[
            Check(name, rate, "×", f"≥ {RATE_RATIO_MIN}", rate >= RATE_RATIO_MIN)
            for name, rate in rates.items()
        ],
        Check("operations that failed meanwhile", failed, "", "0", failed == 0),
        *[Check(name, n, "×", f"≤ {most}", n <= most) for name, (n, most) in ceilings.items()],
    ]


async def measure(directory: Path, plan: CatchUpPlan, log: Log) -> StrongCatchUpResult:
    """Raises CannotMeasure."""
    port = free_base_port()
    async with (
        NodeGroup(directory, assign_addresses(NAMES, port, port), {}, tables=TABLES) as nodes,
        connect(*nodes.seeds, timeout_ms=5000, codec=RAW) as db,
    ):
        try:
            return await _Scenario(nodes, db, plan, log).run()
        except Violation as error:
            raise CannotMeasure(str(error)) from None


class _Scenario:
    def __init__(self, nodes: NodeGroup, db: Database, plan: CatchUpPlan, log: Log) -> None:
        self._nodes, self._db, self._plan, self._log = nodes, db, plan, log
        self._lagging, self._value = nodes.by_name[LAGGING_NODE], b"v" * plan.value_bytes
        self._turns, self._repaired_before = count(), 0.0

    async def run(self) -> StrongCatchUpResult:
        plan, catch_ups = self._plan, {}
        await self._write(STRONG, b"base", plan.base_keys)
        small = await self._measure_comparison(plan.base_keys)
        self._log(f"reference load, {plan.rate:.0f} operations per second")
        before = await catch_up.run_open_loop(self._operate, plan, plan.quiet_s)
        await self._leave_behind(STRONG, b"loaded")
        repairing = self._time_repairs(STRONG)
        seconds, during = await catch_up.wait_under_load(repairing, self._operate, plan)
        catch_ups["loaded"] = CatchUp(seconds, await self._count_held(STRONG, b"loaded"))
        catch_ups[STRONG] = await self._catch_up_idle(STRONG)
        large = await self._measure_comparison(plan.base_keys + 2 * plan.keys)
        catch_ups[LWW] = await self._catch_up_idle(LWW)
        return StrongCatchUpResult(catch_ups, before, during, small, large)

    async def _operate(self) -> None:
        """Put and get in turn."""
        table, turn = self._db.strong(STRONG), next(self._turns)
        key = b"base %d" % (turn * 7919 % self._plan.base_keys)
        await (table.put(key, self._value) if turn % 2 else table.get(key))

    async def _catch_up_idle(self, table: str) -> CatchUp:
        await self._leave_behind(table, b"alone")
        seconds = await self._time_repairs(table)
        return CatchUp(seconds, await self._count_held(table, b"alone"))

    async def _time_repairs(self, table: str) -> float:
        """Return the seconds until as many items have been repaired as n3 missed.

        A scrape stalls its node and this process, so each wait lasts most of the time that seems
        to be left.
        """
        began_s, keys = time.monotonic(), self._plan.keys
        await asyncio.sleep(FIRST_POLL_S)
        while (elapsed_s := time.monotonic() - began_s) < catch_up.SYNC_TIMEOUT_S:
            repaired = await self._count_repaired(table) - self._repaired_before
            if repaired >= keys:
                return elapsed_s
            left_s = elapsed_s * (keys - repaired) / max(repaired, 1)
            await asyncio.sleep(max(catch_up.POLL_S, min(0.9 * left_s, 3 * elapsed_s)))
        raise CannotMeasure(f"{LAGGING_NODE} did not catch up within {elapsed_s:.0f} s")

    async def _count_repaired(self, table: str) -> float:
        """n3 counts what it pulls, and its peers what they push. Registers are only pulled."""
        pages = [await self._lagging.metrics()] if table == STRONG else await self._nodes.metrics()
        return sum(page.get(REPAIRED, 0) for page in pages)

    async def _leave_behind(self, table: str, prefix: bytes) -> None:
        """A clean stop keeps the node's trees, so the catch-up includes no rescan."""
        self._log(f"{LAGGING_NODE} misses {self._plan.keys:,} {table} writes")
        await self._lagging.stop()
        await self._write(table, prefix, self._plan.keys)
        self._repaired_before = await self._count_repaired(table)
        await self._lagging.start()

    async def _write(self, name: str, prefix: bytes, keys: int) -> None:
        table = self._db.strong(name) if name == STRONG else self._db.table(name)

        async def write_batch(numbers: Sequence[int]) -> None:
            writes = [(b"%b %d" % (prefix, number), self._value) for number in numbers]
            raise_first_error(await table.batch_put(writes, timeout_ms=BATCH_TIMEOUT_MS))

        batches = batched(range(keys), BATCH_KEYS, strict=False)
        await for_each(batches, write_batch, in_flight=BATCHES_IN_FLIGHT)

    async def _count_held(self, table: str, prefix: bytes) -> int:
        def count_in_store() -> int:
            found = read_payloads(self._lagging.directory, self._db.view().table(table).id)
            return sum(key.startswith(prefix) and value == self._value for key, value in found)

        async def find_problem() -> Problem:
            node = (await self._db.status())["nodes"][LAGGING_NODE]
            return None if has_compared_all(node) else f"{LAGGING_NODE} is not in sync"

        await eventually(find_problem, catch_up.SYNC_TIMEOUT_S)
        await self._lagging.stop()
        held = await asyncio.to_thread(count_in_store)
        await self._lagging.start()
        await self._compare()
        return held

    async def _compare(self) -> None:
        """Wait until every node has compared all of its trees."""

        async def find_problem() -> Problem:
            await asyncio.sleep(catch_up.POLL_S)
            nodes = (await self._db.status())["nodes"].values()
            if all(node["state"] == "serving" and has_compared_all(node) for node in nodes):
                return None
            return "the replicas still differ"

        await self._db.repair()
        await eventually(find_problem, catch_up.SYNC_TIMEOUT_S)

    async def _measure_comparison(self, keys: int) -> ComparisonCost:
        self._log(f"comparing {keys:,} equal keys")
        await self._compare()
        pids = [node.pid for node in self._nodes.by_name.values()]
        traffic, cpu_s, began_s = await self._read_traffic(), read_cpu_s(pids), time.monotonic()
        for number in range(1, COMPARISONS + 1):
            await self._db.repair()
            await asyncio.sleep(began_s + number * COMPARISON_GAP_S - time.monotonic())
        cpu_ms = (read_cpu_s(pids) - cpu_s) * 1000
        sent = [new - old for new, old in zip(await self._read_traffic(), traffic, strict=True)]
        return ComparisonCost(keys, *[total / COMPARISONS for total in (*sent, cpu_ms)])

    async def _read_traffic(self) -> Sequence[float]:
        """Return the messages and the bytes that the nodes have sent to each other."""
        if not all(pages := await self._nodes.metrics()):  # The first scrape can time out.
            pages = await self._nodes.metrics()
        prefixes = [f'dynamo_link_{unit}_total{{direction="out"' for unit in ("messages", "bytes")]
        return [
            sum(value for page in pages for name, value in page.items() if name.startswith(prefix))
            for prefix in prefixes
        ]
