"""Replays invoices as carts from three regions, one of which is cut off for the middle third.

Each region appends every third line of each invoice with one `update`, so all of them write every
cart concurrently. As soon as the reported lag covers the last write, each region's carts are
compared with the file. Run as a module, this is a region's client; see `harness.clients`.
"""

import asyncio
import json
import sys
import time
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import uvloop

from dynamo_bench.chaos.regions.cluster import EVERYWHERE, REGIONS, RegionalCluster
from dynamo_bench.chaos.runner import run_in_temporary_directory
from dynamo_bench.harness import output
from dynamo_bench.harness.clients import Reply, serve
from dynamo_bench.harness.logs import Log
from dynamo_bench.harness.retail.dataset import group_invoices, read_rows
from dynamo_bench.performance.retail.replay import (
    RETRY_TIMEOUT_S,
    CartComparison,
    Replayer,
    show_comparison,
)
from dynamo_client import connect

TABLE, CUT_OFF = "cart", REGIONS[-1]
THIRDS = 3
OUTAGE_S_MAX = RETRY_TIMEOUT_S * 0.75
"""An unknown outcome cannot be resolved while a region is away, and is polled for only so long."""
PATIENCE_S = 600.0
TIMEOUT_MS = 30_000


class RegionalReplay(NamedTuple):
    comparisons: dict[str, CartComparison]
    seconds: dict[str, float]
    """How long each step took."""

    @property
    def exact(self) -> bool:
        return all(each.exact for each in self.comparisons.values())


def show_regional_replay(file: Path, lines: int | None, in_flight: int, as_json: bool) -> bool:
    """Run the replay and print its result; return whether it is exact. Raises CannotMeasure."""
    out = output.create_console(stderr=as_json)
    run = partial(_replay, file, lines, in_flight, partial(out.print, style="dim"))
    result = uvloop.run(run_in_temporary_directory(None, run))
    if as_json:
        regions = {name: each._asdict() for name, each in result.comparisons.items()}
        output.print_json({"regions": regions, "seconds": result.seconds, "exact": result.exact})
    else:
        for name, comparison in result.comparisons.items():
            out.print(f"{name}: ", end="")
            show_comparison(out, comparison)
    return result.exact


async def _replay(
    file: Path, lines: int | None, in_flight: int, log: Log, directory: Path, stack: AsyncExitStack
) -> RegionalReplay:
    """Raises CannotMeasure."""
    cluster = RegionalCluster(directory, {TABLE: {"id": 1, "regions": EVERYWHERE}})
    await cluster.start(stack)
    await cluster.start_clients(stack, __name__, file=str(file), lines=lines, in_flight=in_flight)
    seconds: dict[str, float] = {}
    began = time.monotonic()

    def finish(step: str) -> None:
        seconds[step] = round(time.monotonic() - began - sum(seconds.values()), 1)
        log(f"{step}: {seconds[step]} s")

    await cluster.ask_all("write", third=0)
    finish("first third")
    cluster.isolate(CUT_OFF)
    writing = asyncio.create_task(cluster.ask_all("write", third=1))
    await asyncio.wait([writing], timeout=OUTAGE_S_MAX)
    cluster.heal()
    finish(f"{CUT_OFF} cut off")
    await writing
    await cluster.ask_all("write", third=2)
    finish("the rest")
    await cluster.wait_for_replication(PATIENCE_S)
    finish("catching up")
    replies = await cluster.ask_all("compare")
    finish("reading back")
    return RegionalReplay({name: CartComparison(**each) for name, each in replies.items()}, seconds)


async def _serve_region(spec: dict[str, Any]) -> None:
    invoices = group_invoices(read_rows(Path(spec["file"]), spec["lines"]))
    share = slice(REGIONS.index(spec["region"]), None, len(REGIONS))
    seeds, regions = spec["seeds"], [spec["region"]]
    async with connect(*seeds, regions=regions, timeout_ms=TIMEOUT_MS, tls=False) as db:
        replayer = Replayer(
            db, db.table(TABLE), in_flight=max(1, spec["in_flight"] // len(REGIONS))
        )

        async def handle(do: str, third: int = 0) -> Reply:
            if do == "compare":
                return (await replayer.compare(invoices))._asdict()
            start, stop = (len(invoices) * each // THIRDS for each in (third, third + 1))
            await replayer.write_share(invoices[start:stop], share)
            return {}

        await serve(handle)


if __name__ == "__main__":
    uvloop.run(_serve_region(json.loads(sys.argv[1])))
