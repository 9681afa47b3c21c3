"""The CPU time of every page that the storefront declares."""

import asyncio
from statistics import median

import httpx
from scale_products import SHORT, WORDS
from scale_shop import MeasuredShop

from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_shop.gateway.storefront.pages import PAGES

REQUESTS, UNCACHED_REQUESTS = 7, 5
PAUSE_S, ATTEMPTS = 0.04, 5
"""The shop sheds a burst of browsing while its event loop lags. Each 503 is shown and retried."""
_SEARCHES = (
    "/search",
    "/categories",
    "/search?category=category1",
    "/search?q=model999",
    f"/search?q={WORDS[0]}",
    f"/search?q={WORDS[30]}",
    f"/search?q={WORDS[3]}+{WORDS[9]}",
    f"/search?q={WORDS[20]}z",
    "/search?attribute=color:red&max_price=40&sort=price_ascending",
    f"/staff/products?q={WORDS[1]}",
    f"/staff/stock?q={WORDS[2]}",
    "/api/search/suggestions?prefix=ba",
)
"""These are also measured as the first request after the catalog has changed."""
_SHORT_PAGE = "/staff/stock?short=1"
_ANONYMOUS = ("/login", "/register")


async def measure_pages(
    shop: MeasuredShop, values: dict[str, str], cookies: dict[str, str]
) -> dict[str, float]:
    """Return each page's median CPU ms. Raises HTTPStatusError unless each has the status 200."""
    paths = [*(page.path for page in PAGES if page.method == "GET"), _SHORT_PAGE, *_SEARCHES]
    samples, pids = dict[str, list[float]](), shop.list_pids()
    async with shop.open_client() as staff, shop.open_client() as stranger:
        for name, value in cookies.items():
            staff.cookies.set(name, value, "127.0.0.1")

        async def get(path: str, label: str = "") -> httpx.Response:
            url = path.format(**values) + f"?{values['checkout']}" * path.startswith("/checkout/")
            client = stranger if path in _ANONYMOUS else staff
            response, cpu_ms = await _measure_request(client, url, pids)
            samples.setdefault(label + path, []).append(cpu_ms)
            return response

        for path in dict.fromkeys(paths):
            for _ in range(REQUESTS):
                await get(path)
        for _ in range(UNCACHED_REQUESTS):
            await shop.change_catalog()
            for path in _SEARCHES:
                await get(path, "uncached ")
        text = (await get(_SHORT_PAGE)).text
        if missing := [number for number in SHORT if f'"/product/p{number}"' not in text]:
            raise SystemExit(f"{_SHORT_PAGE} lacks the products {missing}")
        cookies.update(staff.cookies)
    return {path: median(each) for path, each in samples.items()}


async def measure_searches(shop: MeasuredShop) -> dict[str, float]:
    """Return the median CPU ms of each public search, as the first after a catalog change."""
    paths, pids = [path for path in _SEARCHES if not path.startswith("/staff")], shop.list_pids()
    samples: dict[str, list[float]] = {path: [] for path in paths}
    async with shop.open_client() as client:
        for _ in range(UNCACHED_REQUESTS):
            await shop.change_catalog()
            for path in paths:
                samples[path].append((await _measure_request(client, path, pids))[1])
    return {path: round(median(each), 1) for path, each in samples.items()}


async def _measure_request(
    client: httpx.AsyncClient, url: str, pids: list[int]
) -> tuple[httpx.Response, float]:
    for attempt in range(ATTEMPTS):
        await asyncio.sleep(attempt + PAUSE_S)
        before_s = read_cpu_s(pids)
        response = await client.get(url)
        if response.status_code != httpx.codes.SERVICE_UNAVAILABLE:
            break
        print(f"{url} answered 503 after {response.elapsed.total_seconds():.2f} s")
    return response.raise_for_status(), (read_cpu_s(pids) - before_s) * 1000
