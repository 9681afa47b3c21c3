"""The `search` command: query latency and index freshness on a large synthetic catalog."""

import asyncio
import time
from itertools import accumulate, batched
from random import Random
from statistics import quantiles
from typing import Annotated, Any

import typer

from dynamo_bench.chaos.report import MARKS
from dynamo_bench.harness import output
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.machine import machine_facts
from dynamo_bench.harness.options import Directory, JsonAndProgress
from dynamo_bench.shop.calls import channel
from dynamo_bench.shop.process import ShopProcess
from dynamo_protos.shop import (
    catalog_pb2,
    catalog_pb2_grpc,
    common_pb2,
    search_pb2,
    search_pb2_grpc,
)

P99_TARGET_MS, FRESHNESS_TARGET_S = 100, 5
BATCH, WORDS, BRANDS, CATEGORIES = 200, 20_000, 500, 40
TIMEOUT_S, INDEXING_TIMEOUT_S = 60, 600
POLL_INTERVAL_S, CHANGE_INTERVAL_S = 0.05, 0.5
_COLORS = ("red", "green", "blue", "black", "white")


class _Generator:
    """Products and queries whose words follow Zipf's law; the commonest is in most products."""

    def __init__(self) -> None:
        rng = self._rng = Random(1)
        syllables = [consonant + vowel for consonant in "bdfgklmnprstvz" for vowel in "aeiou"]
        self._words = ["".join(rng.choices(syllables, k=rng.randint(2, 4))) for _ in range(WORDS)]
        self._weights = list(accumulate(1 / rank for rank in range(1, WORDS + 1)))

    def build_product(self, number: int) -> catalog_pb2.Product:
        return catalog_pb2.Product(
            product_id=f"p{number}",
            name=self._draw_text(4),
            description=self._draw_text(20),
            price=common_pb2.Money(currency_code="USD", units=self._rng.randint(1, 500)),
            categories=[self._draw_category()],
            brand=f"brand{self._rng.randrange(BRANDS)}",
            attributes={"color": self._rng.choice(_COLORS)},
        )

    def build_query(self) -> tuple[str, search_pb2.SearchRequest]:
        kind = self._rng.choice(("one word", "two words", "misspelled", "filtered", "browse"))
        request = search_pb2.SearchRequest(query=self._draw_text(2 if kind == "two words" else 1))
        if kind == "misspelled":
            request.query = f"{request.query[:2]}x{request.query[3:]}"
        elif kind == "filtered":
            request.max_price.currency_code = "USD"
            request.max_price.units = self._rng.randint(50, 500)
            request.sort = search_pb2.SEARCH_SORT_PRICE_ASCENDING
        elif kind == "browse":
            request = search_pb2.SearchRequest(categories=[self._draw_category()])
        return kind, request

    def _draw_text(self, words: int) -> str:
        return " ".join(self._rng.choices(self._words, cum_weights=self._weights, k=words))

    def _draw_category(self) -> str:
        return f"category{self._rng.randrange(CATEGORIES)}"


class _Run:
    def __init__(self, services: Any) -> None:
        self._catalog: Any = catalog_pb2_grpc.CatalogServiceStub(services)
        self._search: Any = search_pb2_grpc.SearchServiceStub(services)
        self._generator = _Generator()
        self.latencies_ms: dict[str, list[float]] = {}
        self.freshness_s: list[float] = []

    async def load(self, count: int) -> None:
        before = await self._wait_for_index(0)
        for numbers in batched(range(count), BATCH, strict=False):
            await self._put(*map(self._generator.build_product, numbers))
        await self._wait_for_index(before + count)

    async def measure(self, rate: float, seconds: float) -> None:
        """Search on a fixed schedule while products change, which keeps the hit cache cold."""
        start_s = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._change_products(start_s + seconds))
            for number in range(int(rate * seconds)):
                due_s = start_s + number / rate
                await asyncio.sleep(due_s - time.monotonic())
                tasks.create_task(self._query(due_s))

    async def _query(self, due_s: float) -> None:
        kind, request = self._generator.build_query()
        await self._search.Search(request, timeout=TIMEOUT_S)
        self.latencies_ms.setdefault(kind, []).append((time.monotonic() - due_s) * 1000)

    async def _change_products(self, until_s: float) -> None:
        while (start_s := time.monotonic()) < until_s:
            product = self._generator.build_product(len(self.freshness_s))
            product.name = f"changed{len(self.freshness_s)}"
            await self._put(product)
            request = search_pb2.SearchRequest(query=product.name)
            while not (await self._search.Search(request, timeout=TIMEOUT_S)).hits:
                if time.monotonic() - start_s > TIMEOUT_S:
                    break
                await asyncio.sleep(POLL_INTERVAL_S)
            self.freshness_s.append(time.monotonic() - start_s)
            await asyncio.sleep(CHANGE_INTERVAL_S * (len(self.freshness_s) % 3))

    async def _put(self, *products: catalog_pb2.Product) -> None:
        request = catalog_pb2.BatchPutProductsRequest(products=products)
        await self._catalog.BatchPutProducts(request, timeout=TIMEOUT_S)

    async def _wait_for_index(self, count: int) -> int:
        """Wait until the index has at least `count` products and has stopped growing."""
        until_s, request = time.monotonic() + INDEXING_TIMEOUT_S, search_pb2.GetIndexStatusRequest()
        previous = -1
        while time.monotonic() < until_s:
            status = await self._search.GetIndexStatus(request, timeout=TIMEOUT_S)
            if not status.building and count <= status.products == previous:
                return previous
            previous = status.products
            await asyncio.sleep(2)
        raise CannotMeasure(f"the index did not reach {count:,} products")


def search(
    products: Annotated[int, typer.Option(min=100, help="Size of the catalog.")] = 100_000,
    rate: Annotated[float, typer.Option(min=1, help="Searches per second.")] = 30,
    seconds: Annotated[float, typer.Option(min=2, help="Duration of the measurement.")] = 30,
    directory: Directory = None,
    as_json: JsonAndProgress = False,
) -> None:
    """Measure search latency and freshness while products change.

    Exit status: 0 targets met, 1 a target was missed, 2 usage error.
    """
    out, facts = output.create_console(stderr=as_json), machine_facts()

    async def measure() -> _Run:
        async with (
            ShopProcess(directory=directory) as shop,
            channel(shop.facts["shop"]) as services,
        ):
            run = _Run(services)
            out.print(f"loading and indexing {products:,} products", style="dim")
            await run.load(products)
            out.print(f"{rate:g} searches per second for {seconds:g} s", style="dim")
            await run.measure(rate, seconds)
            return run

    run = asyncio.run(measure())
    everything = [ms for kind in run.latencies_ms.values() for ms in kind]
    p99s = {kind: _find_p99(each) for kind, each in sorted(run.latencies_ms.items())}
    p99_ms, freshness_s = _find_p99(everything), max(run.freshness_s)
    is_fast, is_fresh = p99_ms < P99_TARGET_MS, freshness_s < FRESHNESS_TARGET_S
    out.print(", ".join(f"{kind} {ms:.1f} ms" for kind, ms in p99s.items()), soft_wrap=True)
    out.print(MARKS[is_fast], f" p99 {p99_ms:.1f} ms (target {P99_TARGET_MS} ms)")
    out.print(
        MARKS[is_fresh],
        f" the slowest of {len(run.freshness_s)} changes was visible after {freshness_s:.2f} s "
        f"(target {FRESHNESS_TARGET_S} s)",
    )
    output.show_facts(out, facts)
    if as_json:
        figures = {"products": products, "p99_ms": p99_ms, "freshness_s": freshness_s}
        output.print_json({"machine": facts, **figures, "p99_ms_by_kind": p99s})
    raise typer.Exit(0 if is_fast and is_fresh else 1)


def _find_p99(values: list[float]) -> float:
    return quantiles(values, n=100, method="inclusive")[-1] if len(values) > 1 else values[0]
