"""Takes each measure on one regional cluster, and compares it with its target."""

import asyncio
import time
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median, quantiles

from dynamo_bench.chaos.regions.cluster import (
    EVERYWHERE,
    NODES_PER_REGION,
    REGIONS,
    RegionalCluster,
    list_nodes,
    list_others,
    place_globally,
)
from dynamo_bench.chaos.regions.measures import client
from dynamo_bench.chaos.regions.measures.client import BULK, CART, STOCK
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.cores import split_cores
from dynamo_bench.harness.logs import Log
from dynamo_bench.harness.names import node_names
from dynamo_bench.harness.network.shaped import LIMITS
from dynamo_bench.harness.network.wan import Traffic
from dynamo_bench.harness.nodes import NodeGroup
from dynamo_bench.harness.output import Check
from dynamo_bench.harness.rounds import run_rounds

HOME, REMOTE, _ = REGIONS
TABLES = {
    CART: {"id": 1, "regions": EVERYWHERE},
    BULK: {"id": 2, "regions": dict.fromkeys((HOME, REMOTE), NODES_PER_REGION)},
    STOCK: {"id": 3, "regions": place_globally(REGIONS), "conflict_rule": "strong"},
}
PLAIN, REGIONAL = "one region", "three regions"
RATE = 200
"""Requests per second. All twelve nodes share one machine, which this must not saturate."""
ROUNDS, ROUND_S, PHASE_S = 6, 3.0, 10.0
STRONG_ITEMS, PINGS, HOT_WRITES_PER_S = 20, 10, 30
BACKLOG_KEYS = 20_000
HEADER_BYTES = 66
"""Of Ethernet, IP and TCP with timestamps."""
LAG_POLL_S, PATIENCE_S = 0.13, 120.0


class Measures:
    def __init__(self, directory: Path, log: Log) -> None:
        """Raises CannotMeasure without network namespaces."""
        self._log, plain = log, node_names(NODES_PER_REGION)
        self._cluster = RegionalCluster(directory, TABLES, dict.fromkeys(plain, HOME))
        (directory / "plain").mkdir()
        self._plain = NodeGroup(
            directory / "plain",
            {name: self._cluster.wan.addresses[name] for name in plain},
            dict.fromkeys(plain, LIMITS),
            tables={CART: {"id": 1}},
            timing="lan",
        )

    async def execute(self, stack: AsyncExitStack) -> list[Check]:
        """Raises CannotMeasure."""
        await self._cluster.start(stack)
        await self._cluster.start_clients(stack, client.__name__)
        await self._cluster.wait_for_replication(PATIENCE_S)
        return [
            *await self._measure_traffic(),
            *await self._measure_local_latency(),
            *await self._measure_lag(),
            *await self._measure_strong_writes(),
            *await self._measure_hot_item(),
            await self._measure_catch_up(has_queues=True),
            await self._measure_catch_up(has_queues=False),
        ]

    async def _measure_local_latency(self) -> list[Check]:
        """Load the home region and a cluster without regions in turn, at the same rate.

        The other regions and the WAN get their own cores, as they would have their own servers.
        """
        cluster = self._cluster
        async with self._plain, AsyncExitStack() as stack:
            home = [*cluster.list_pids(HOME), *(node.pid for node in self._plain.by_name.values())]
            remote = [*cluster.list_pids(*list_others(HOME)), *cluster.wan.pids]
            stack.enter_context(split_cores(home, remote))
            await cluster.ask(HOME, "prepare", cluster=PLAIN, seeds=self._plain.seeds)
            await cluster.ask(HOME, "prepare", cluster=REGIONAL, seeds=None)
            rounds = await run_rounds(
                ROUNDS,
                (PLAIN, REGIONAL),
                lambda name: cluster.ask(
                    HOME, "get_and_put", cluster=name, rate=RATE, seconds=ROUND_S
                ),
                log=self._log,
                settle_s=0.2,
            )
        checks = []
        for kind in ("get", "put"):
            plain, regional = ([ms for r in rounds[c] for ms in r[kind]["ms"]] for c in rounds)
            for percent, ratio_max in ((50, 1.1), (99, 1.25)):
                before, after = (_percentile(each, percent) for each in (plain, regional))
                bound = f"{before:.2f} ms in one region + {ratio_max - 1:.0%}"
                name = f"local {kind}, p{percent}"
                checks.append(Check(name, after, "ms", bound, after <= before * ratio_max))
        failed = sum(len(r[kind]["errors"]) for each in rounds.values() for r in each for kind in r)
        return [*checks, Check("local requests that failed", failed, "", "0", not failed)]

    async def _measure_traffic(self) -> list[Check]:
        """Count the frames in both directions, less those of an idle period."""
        self._log("WAN traffic")
        wan, times = self._cluster.wan, [time.monotonic()]
        counts = [wan.count_traffic()]
        await asyncio.sleep(PHASE_S / 2)
        times.append(time.monotonic())
        counts.append(wan.count_traffic())
        written = await self._cluster.ask(HOME, "insert", rate=RATE, seconds=PHASE_S)
        await asyncio.sleep(1)
        share = (time.monotonic() - times[1]) / (times[1] - times[0])
        copies = len(written["ms"]) * (len(REGIONS) - 1)
        added = Traffic(
            *(
                round(end - middle - (middle - start) * share)
                for start, middle, end in zip(*counts, wan.count_traffic(), strict=True)
            )
        )
        ref = CART, f"{HOME}-0".encode()
        record = (await self._cluster.auditor.read_node(f"{REMOTE}1", [ref]))[ref].record
        if record is None:
            raise CannotMeasure(f"the first write did not reach {REMOTE}1")
        payload = (added.bytes - HEADER_BYTES * added.frames) / copies
        bound = f"1.2 records of {len(record):,} B"
        name = "WAN per write and region"
        return [
            Check(name, payload, "B", bound, payload <= 1.2 * len(record)),
            Check(f"{name}, with packet headers", added.bytes / copies, "B", "", True),
        ]

    async def _measure_lag(self) -> list[Check]:
        self._log("lag")
        cluster, lags = self._cluster, list[float]()
        load = asyncio.create_task(cluster.ask_all("insert", rate=RATE / 3, seconds=PHASE_S))
        while not load.done():
            for by_region in await asyncio.gather(*(cluster.read_lags(f"{r}1") for r in REGIONS)):
                lags += [each["lag_ms"] for each in by_region.values()]
            await asyncio.sleep(LAG_POLL_S)
        await load
        p99 = _percentile(lags, 99)
        return [Check("lag, p99", p99, "ms", "1,000 ms", p99 < 1000)]

    async def _measure_strong_writes(self) -> list[Check]:
        self._log("strong writes")
        cluster, site = self._cluster, self._cluster.wan.addresses[f"{REMOTE}1"]
        pings = await cluster.ask(HOME, "ping", address=site.address, port=site.port, times=PINGS)
        round_trip_ms = median(pings["ms"])
        written = await cluster.ask(HOME, "write_strong_items", items=STRONG_ITEMS)
        checks = []
        for kind, trips in (("existing", 1), ("new", 2)):
            p50, bound = median(written[kind]), f"{trips} x {round_trip_ms:.1f} + 10 ms"
            name = f"strong write from home, {kind} item, p50"
            checks.append(Check(name, p50, "ms", bound, p50 <= trips * round_trip_ms + 10))
        return checks

    async def _measure_hot_item(self) -> list[Check]:
        self._log("one item from three regions")
        rate = HOT_WRITES_PER_S / len(REGIONS)
        replies = await self._cluster.ask_all("write_hot_item", rate=rate, seconds=PHASE_S)
        failed = sum(len(each["errors"]) for each in replies.values())
        latencies = [ms for each in replies.values() for ms in each["ms"]]
        name, bound = "one item from three regions", f"0 of {failed + len(latencies)}"
        return [
            Check(f"{name}, failures", failed, "", bound, not failed),
            Check(f"{name}, p99", _percentile(latencies, 99), "ms", "", True),
        ]

    async def _measure_catch_up(self, *, has_queues: bool) -> Check:
        """Time from the end of a partition until the lag covers its writes, with reconnecting.

        A restart empties the queues, as a long outage does, and leaves the work to anti-entropy.
        """
        name = f"catch-up {'from the queues' if has_queues else 'by anti-entropy'}"
        self._log(name)
        cluster = self._cluster
        cluster.isolate(REMOTE)
        await cluster.ask(HOME, "fill", keys=BACKLOG_KEYS)
        if not has_queues:
            await asyncio.gather(*(cluster.nodes.by_name[n].stop() for n in list_nodes(HOME)))
            await cluster.nodes.start()
        cluster.heal()
        per_s = BACKLOG_KEYS / await cluster.wait_for_replication(PATIENCE_S, [HOME], [REMOTE])
        return Check(name, per_s, "keys/s", "at least 2,000", per_s >= 2000)


def _percentile(samples: list[float], percent: int) -> float:
    """Raises CannotMeasure."""
    if len(samples) < 2:
        raise CannotMeasure("almost every request failed; repeat this on an idle machine")
    return quantiles(samples, n=100, method="inclusive")[percent - 1]
