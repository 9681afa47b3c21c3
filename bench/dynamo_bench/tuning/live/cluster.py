"""Observes a running cluster, one of its tables, and this client's distance from the nodes."""

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import islice, takewhile
from math import inf
from random import Random
from typing import NamedTuple

from dynamo.config import ConfigError, ConflictRule, TableConfig
from dynamo.messages.security import POLICY_RESPONSE, WHO_AM_I
from dynamo.model.pr import with_default_pr
from dynamo.model.types import NodeId, TableId
from dynamo.toolkit.health.findings import ClusterReport
from dynamo_bench.harness.arrivals import arrivals, open_loop
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.tables import TableTemplate, fetch_template
from dynamo_bench.tuning.choices import QuorumChoice
from dynamo_bench.tuning.pbs.measured import Pages, fetch_delays, read_pages
from dynamo_client import Database, Unavailable, UnknownTable

PROBES = 1000
"""Round trips to each node. A read waits for the slowest of R nodes, so its p99 is about a node's
p99.7 at R=3. With a few hundred probes, that would be the slowest one."""
PROBE_S_MAX = 10.0
IN_FLIGHT_MAX = 16
"""Per node. Probes overlap, so that a distant node gets as many as a near one."""
PROBES_PER_S = 300
"""To all nodes together. Back to back, they would miss the time that a process takes to wake."""


class LiveCluster(NamedTuple):
    report: ClusterReport
    pages: Pages
    table: TableTemplate
    exists: bool
    """False if the advice is for a table that has yet to be created."""
    round_trips_ms: Mapping[str, Sequence[float]]
    """From this client to each reachable node of its region."""
    region: str
    is_planned: bool = False
    """Whether its nodes or zones are hypothetical, so that no trial can run on them."""
    list_figures: Callable[[int], list[QuorumChoice]] | None = None
    """Returns the latency and staleness of each R and W for an N, in place of the nodes' delays."""

    @property
    def is_measured(self) -> bool:
        """False if there is no cluster, and the figures come from a fit or a sweep."""
        return bool(self.pages)

    @property
    def has_regions(self) -> bool:
        return len(self.report.rings.ring.regions) > 1

    def count_samples(self) -> tuple[int, int]:
        """Return how many measurements the model's read and write latencies rest on.

        A read draws on one probe of each owner.
        """
        probes = sum(map(len, self.round_trips_ms.values()))
        stored = sum(page.get("", {}).get(inf, 0) for page in self.pages.values())
        owners = min(self.table.config.n, len(self.round_trips_ms))
        return probes // owners, min(probes, int(stored))


async def observe(db: Database, name: str, *, strong: bool) -> LiveCluster:
    """Only reads. With `strong`, a table of another kind counts as missing. Raises DynamoError."""
    table = None
    with suppress(UnknownTable):
        table = await fetch_template(db, name)
    if table is not None and db.view().by_name[table.config.name].is_settling:
        raise CannotMeasure(f"{name} is changing its settings; retry when it has settled")
    report, region = await fetch_delays(db), db.region or ""
    pages = read_pages(report)
    near = [node for node in pages if report.region_of(node) == region]
    round_trips_ms = await _probe(db, near)
    if table is None or (strong and not table.config.is_strong):
        planned = plan_table(report, name, region, strong=strong)
        return LiveCluster(report, pages, planned, False, round_trips_ms, region)
    return LiveCluster(report, pages, table, True, round_trips_ms, region)


def plan_table(report: ClusterReport, name: str, region: str, *, strong: bool) -> TableTemplate:
    """Return a new table with the default settings. Raises CannotMeasure."""
    ring = report.rings.ring
    n = min(3, ring.count_holders().get(region, ring.holders))
    id = TableId(1 + max((table.id for table in report.tables), default=0))
    rule: ConflictRule = "strong" if strong else "siblings"
    regions = ((region, n),) if region else ()
    try:
        config = TableConfig(name, id, n, n // 2 + 1, n // 2 + 1, rule, regions=regions)
    except ConfigError as error:
        raise CannotMeasure(str(error)) from None
    return TableTemplate(name, with_default_pr(config))


async def _probe(db: Database, nodes: Sequence[str]) -> dict[str, list[float]]:
    """Time a request that needs no grant and no disk."""
    taken: dict[str, list[float]] = {}
    clock, begin_s, random = time.monotonic, time.monotonic(), Random(1)

    async def probe(node: str) -> None:
        async def ask(_: float) -> None:
            began_s = clock()
            with suppress(Unavailable):
                await db.ask(NodeId(node), WHO_AM_I, POLICY_RESPONSE)
                taken.setdefault(node, []).append((clock() - began_s) * 1000)

        planned = islice(arrivals(random, PROBES_PER_S / len(nodes), PROBE_S_MAX), PROBES)
        offsets = takewhile(lambda _: clock() < begin_s + PROBE_S_MAX, planned)
        await open_loop(ask, offsets, begin_s, clock, in_flight_max=IN_FLIGHT_MAX)

    await asyncio.gather(*map(probe, nodes))
    if not taken:
        raise CannotMeasure("no node of this client's region responds; check `dynamo status`")
    return taken
