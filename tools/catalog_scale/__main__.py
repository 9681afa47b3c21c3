"""Measure how the shop's costs depend on the size of its catalog: `python tools/catalog_scale`.

It imports one file into a release and into this code, and opens the release's directory with this
code. One shop then grows to both sizes, for its pages, idle CPU, memory, restart and a purchase in
Chromium. Exit status: 0 all goals met, 1 a goal was missed.
"""

import argparse
import asyncio
import json
import os
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).parents[2] / "tests" / "support"))

from scale_journey import buy_product, prepare_pages
from scale_pages import measure_pages, measure_searches
from scale_shop import MeasuredShop

from dynamo_bench.harness.cluster import PYTHON
from dynamo_bench.harness.machine import machine_facts
from dynamo_bench.harness.releases import SLOWDOWN_MAX, open_release
from dynamo_bench.shop.process import ShopProcess

GROWTH_GOAL = 2.0


def show(name: str, figures: Any) -> None:
    print(f"{name}: {json.dumps(figures)}", flush=True)


def format_row(name: str, first: float, second: float) -> str:
    return f"{name:62} {first:8.2f} {second:8.2f} {second / first:6.2f}x"


def compare(name: str, first: float, second: float, goal: float) -> bool:
    is_met = second <= goal * first
    verdict = "met" if is_met else f"MISSED {goal:g}"
    print(format_row(name, first, second), verdict, flush=True)
    return is_met


def compare_imports(release: dict[str, float], ours: dict[str, float]) -> bool:
    """The goal applies to the work that an import causes, of which ours must leave none."""
    for key, end in (("cpu_s", "searchable"), ("settled_cpu_s", "settled")):
        print(format_row(f"import until {end}, CPU s with idle", release[key], ours[key]))
    print(
        f"{'timers left, whose work is not counted':62}",
        *(f"{each['timers_left']:8,}" for each in (release, ours)),
    )
    name = "import until settled, CPU s above idle"
    is_met = compare(name, release["net_cpu_s"], ours["net_cpu_s"], SLOWDOWN_MAX)
    return is_met and not ours["timers_left"]


async def measure_release(options: argparse.Namespace, scratch: Path) -> dict[str, float]:
    """Return the figures of its import, and check its directory under this code."""
    revision, products = options.release, options.products[0]
    with open_release(revision, scratch) as python:
        async with ShopProcess(directory=scratch, python=python) as process:
            shop = MeasuredShop(process, python, scratch)
            imported = await shop.grow_and_settle(products, options.idle_seconds)
            show(f"import of {products:,} by {revision}", imported)
            order_id = await asyncio.to_thread(buy_product, process, products)
            before = await shop.read_state(order_id)
            await process.stop()
            await process.start(PYTHON)
            if await shop.read_state(order_id) != before:
                raise SystemExit(f"the directory of {revision} opened with other data")
            await shop.check_results()
            print(f"the directory of {revision} opened with the same catalog, stock and order")
    return imported


async def measure(options: argparse.Namespace, scratch: Path) -> bool:
    small, large = options.products
    release = await measure_release(options, scratch) if options.release else None
    verdicts, costs, paths = [], list[dict[str, float]](), dict[str, str]()
    async with ShopProcess(directory=scratch) as process:
        shop = MeasuredShop(process, PYTHON, scratch)
        await shop.let_staff_sell()
        for size in (small, large):
            if release and size == small:
                imported = await shop.grow_and_settle(size, options.idle_seconds)
                verdicts.append(compare_imports(release, imported))
            else:
                imported = await shop.grow(size, with_shopper=size == large)
            show(f"import up to {size:,}", imported)
            verdicts.append(not imported.get("failed_pages"))
            await shop.check_results()
            order_id = await asyncio.to_thread(buy_product, process, size)
            print(f"Chromium found and bought one of {size:,} products")
            if not paths:
                paths, cookies = await asyncio.to_thread(prepare_pages, process, order_id)
            figures = await measure_pages(shop, paths, cookies)
            figures["idle, % of a core"] = await shop.measure_idle(options.idle_seconds)
            show(f"MiB at {size:,}", shop.measure_memory())
            figures |= await shop.measure_restart()
            show(f"MiB at {size:,} after the restart", shop.measure_memory())
            costs.append(figures)
    print(f"{'pages in CPU ms of all processes':62} {small:8,} {large:8,}")
    verdicts += [compare(name, costs[0][name], costs[1][name], GROWTH_GOAL) for name in costs[0]]
    show("machine", machine_facts())
    return all(verdicts)


async def measure_import_and_search(options: argparse.Namespace, scratch: Path) -> bool:
    async with ShopProcess(directory=scratch) as process:
        shop = MeasuredShop(process, PYTHON, scratch)
        show(f"import of {options.quick:,}", await shop.grow(options.quick))
        await shop.check_results()
        show("uncached searches, CPU ms", await measure_searches(shop))
    show("machine", machine_facts())
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--products", type=int, nargs=2, default=(20_000, 200_000), metavar="N")
    parser.add_argument("--release", default="06d3289", help="a git revision; '' skips it")
    parser.add_argument("--idle-seconds", type=float, default=30)
    parser.add_argument("--quick", type=int, metavar="N", help="only import and search N products")
    options = parser.parse_args()
    if options.quick is not None:
        others = {name: value for name, value in vars(options).items() if name != "quick"}
        if options.quick < 1000 or any(parser.get_default(k) != v for k, v in others.items()):
            parser.error("--quick needs at least 1000 products, and takes no other option")
    if not 1000 <= options.products[0] < options.products[1] or options.idle_seconds <= 0:
        parser.error("give two ascending sizes of at least 1000, and a positive idle time")
    if not options.quick and not (shutil.which("chromium") and shutil.which("chromedriver")):
        parser.error("chromium or chromedriver is not on PATH; install both")
    os.environ["DYNAMO_RATE_LIMIT"] = "100000/minute"
    with tempfile.TemporaryDirectory(prefix="dynamo-catalog-") as scratch:
        run = measure_import_and_search if options.quick else measure
        sys.exit(0 if asyncio.run(run(options, Path(scratch))) else 1)


if __name__ == "__main__":
    main()
