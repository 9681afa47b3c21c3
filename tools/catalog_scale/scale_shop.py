"""A running shop whose catalog grows, and the costs of all its processes, the store's included."""

import asyncio
import re
import resource
import secrets
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import batched
from pathlib import Path
from typing import Any

import httpx
from scale_products import SHORT, choose_last, write_products

from dynamo.limits import MIB
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.cpu import list_process_tree, read_cpu_s
from dynamo_bench.harness.memory import read_peak_bytes
from dynamo_bench.shop.process import ShopProcess
from dynamo_client import connect
from dynamo_shop.domain.products.samples import read_sample_products
from dynamo_shop.runtime.peers import Peers, call_with_retries
from dynamo_shop.runtime.transport.rpcs import find_rpc
from dynamo_shop.store.timers import TIMERS
from dynamo_shop.util.deadline import Deadline

TIMEOUT_S, POLL_S = 600, 0.5
QUIET_SHARE, QUIET_S = 0.2, 3.0
"""An import's work has ended when the shop uses less than this share of a core for this long."""
DEFERRED_S = 90
"""Stock timers are due 70 s after their write, and are polled every 15 s."""


class MeasuredShop:
    def __init__(self, process: ShopProcess, python: Sequence[str], scratch: Path) -> None:
        self._process, self._python, self._file = process, python, scratch / "products.csv"
        self._products = 0

    def list_pids(self) -> list[int]:
        return list_process_tree(self._process.facts["pid"])

    def open_client(self) -> httpx.AsyncClient:
        url = self._process.facts["gateway"]
        return httpx.AsyncClient(base_url=url, timeout=60, trust_env=False)

    async def grow(self, products: int, with_shopper: bool = False) -> dict[str, float]:
        """Import the missing products. CPU time counts until search has them and all is quiet."""
        write_products(self._file, numbers := range(self._products, products))
        await _wait_until(self._is_quiet)
        self._products, pids, started_s = products, self.list_pids(), time.monotonic()
        before_s, importer_s = read_cpu_s(pids), _read_children_cpu_s()
        figures = await self._import(with_shopper)
        importer_s = _read_children_cpu_s() - importer_s
        await _wait_until(self._is_indexed)
        figures["searchable_after_s"] = time.monotonic() - started_s
        await _wait_until(self._is_quiet)
        cpu_s = read_cpu_s(pids) - before_s + importer_s
        figures |= {"cpu_s": cpu_s, "importer_cpu_s": importer_s}
        figures["cpu_ms_per_product"] = cpu_s * 1000 / len(numbers)
        return {name: round(value, 2) for name, value in figures.items()}

    async def grow_and_settle(self, products: int, idle_s: float) -> dict[str, float]:
        """Like `grow`, and also count the timers, events and flushes that the import defers.

        `net_cpu_s` is `settled_cpu_s` less what the shop would have used without the import.
        Both lack the work of `timers_left`.
        """
        await _wait_until(self._is_quiet)
        idle_share = await self.measure_idle(idle_s) / 100
        before_s, started_s = read_cpu_s(pids := self.list_pids()), time.monotonic()
        figures = await self.grow(products)
        await asyncio.sleep(DEFERRED_S)
        await _wait_until(self._is_quiet)
        cpu_s = read_cpu_s(pids) - before_s + figures["importer_cpu_s"]
        took_s = time.monotonic() - started_s
        figures |= {"settled_after_s": took_s, "settled_cpu_s": cpu_s}
        figures["net_cpu_s"] = cpu_s - idle_share * took_s
        figures["timers_left"] = await self._count_stock_timers()
        return {name: round(value, 2) for name, value in figures.items()}

    async def check_results(self) -> None:
        """Exit unless search counts every product, and one page has exactly the short ones."""
        await _wait_until(self._is_quiet)
        listed = await self._call("inventory.ListStock", only_short=True)
        found = {each.product_id: each.on_hand for each in listed.stocks}
        if listed.next_page_token or found != {f"p{at}": units for at, units in SHORT.items()}:
            raise SystemExit(f"the list of short products is wrong or incomplete: {found}")
        counts = (await self._call("search.Search", all_facet_values=True)).categories
        total = sum(each.count for each in counts if each.value.startswith("category"))
        if total != self._products:
            raise SystemExit(f"search counts {total:,} of {self._products:,} products")

    async def read_state(self, order_id: str) -> list[Any]:
        """Return every imported product with its stock, and an order's lines and total."""
        order = await self._call("order.GetOrder", order_id=order_id)
        state = [list(order.lines), order.total]
        for numbers in batched(range(self._products), 50, strict=False):
            ids = [f"p{number}" for number in numbers]
            state += (await self._call("catalog.BatchGetProducts", product_ids=ids)).products
            stocks = (await self._call("inventory.GetAvailability", product_ids=ids)).stocks
            state += [(each.available, each.on_hand + each.sold) for each in stocks]
        return state

    async def let_staff_sell(self) -> None:
        user = await self._call("user.GetUser", email=self._process.facts["staff_email"])
        await self._call("user.SetRoles", user_id=user.user_id, roles=[*user.roles, "ROLE_SELLER"])

    async def change_catalog(self) -> None:
        """Edit a product and wait until search has it, which empties the cache of searches."""
        product = {"product_id": "p7", "description": (word := f"w1{secrets.token_hex(8)}")}
        await self._call("catalog.PutProduct", product=product, only=["description"])

        async def is_found() -> bool:
            return bool((await self._call("search.Search", query=word)).hits)

        await _wait_until(is_found)

    async def measure_idle(self, seconds: float) -> float:
        """Return the percentage of one core."""
        before_s = read_cpu_s(pids := self.list_pids())
        await asyncio.sleep(seconds)
        return 100 * (read_cpu_s(pids) - before_s) / seconds

    def measure_memory(self) -> dict[str, int]:
        """Return the proportional set size in MiB. The kernel can evict the part `Pss_File`."""
        sizes = Counter[str]()
        for pid in self.list_pids():
            text = Path(f"/proc/{pid}/smaps_rollup").read_text()
            sizes.update({k: int(n) for k, n in re.findall(r"(Pss_Anon|Pss_File): +(\d+)", text)})
        return {name: kib >> 10 for name, kib in sizes.items()}

    async def measure_restart(self) -> dict[str, float]:
        """Measure from the start of `up` until a search page shows an imported product."""
        await self._process.stop()
        started_s, number = time.monotonic(), choose_last(self._products)
        await self._process.start()
        async with self.open_client() as client:

            async def is_shown() -> bool:
                return f"/product/p{number}" in (await client.get(f"/search?q=model{number}")).text

            await _wait_until(is_shown)
        return {
            "first page after a restart, s": time.monotonic() - started_s,
            "first page after a restart, CPU s": read_cpu_s(self.list_pids()),
        }

    async def _import(self, with_shopper: bool) -> dict[str, float]:
        command = [*self._python, "-m", "dynamo_shop", "import", str(self._file)]
        importer = await asyncio.create_subprocess_exec(
            *command, "--address", self._process.facts["shop"], cwd=self._file.parent
        )
        figures, pages = dict[str, float](), list[httpx.Response]()
        async with self.open_client() as client:
            while importer.returncode is None:
                with suppress(CannotMeasure):  # it has just ended
                    figures["importer_mib"] = read_peak_bytes(importer.pid) / MIB
                if with_shopper:
                    paths = ("/", f"/product/p{len(pages) % 1000}", "/search?category=category2")
                    pages.append(await client.get(paths[len(pages) % len(paths)]))
                await asyncio.sleep(POLL_S)
        if importer.returncode:
            raise SystemExit(f"the import failed:\n{self._process.log_tail()}")
        if pages:
            figures["pages"] = len(pages)
            figures["failed_pages"] = sum(not page.is_success for page in pages)
            figures["slowest_page_s"] = max(page.elapsed.total_seconds() for page in pages)
        return figures

    async def _count_stock_timers(self) -> int:
        async with connect(",".join(self._process.facts["seeds"])) as database:
            timers = database.table(TIMERS.name).scan()
            return sum([each.key.startswith(b"stock-level/") async for each in timers])

    async def _is_indexed(self) -> bool:
        status = await self._call("search.GetIndexStatus")
        return bool(status.products == self._products + len(read_sample_products()))

    async def _is_quiet(self) -> bool:
        return await self.measure_idle(QUIET_S) < 100 * QUIET_SHARE

    async def _call(self, name: str, /, **fields: Any) -> Any:
        rpc = find_rpc(name)
        async with Peers(self._process.facts["shop"]) as peers:
            method = getattr(peers.stub(rpc.peer, rpc.stub), rpc.method)
            return await call_with_retries(method, rpc.request(**fields), Deadline(60_000))


async def _wait_until(check: Callable[[], Awaitable[bool]]) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while not await check():
            await asyncio.sleep(POLL_S)


def _read_children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
