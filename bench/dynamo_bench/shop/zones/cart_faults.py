"""Browse and change carts with one store node left, and on both sides of a partition."""

import asyncio
import secrets
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

import httpx

from dynamo_bench.chaos.checks.verdicts import Verdict
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.shop.zones.fleet import PRODUCTS, Fleet

TIMEOUT_S, RECOVERY_S, POLL_S = 30.0, 120.0, 0.5
READING_S = 1.0
"""Keeps browsing below the rate at which a shop on a busy machine sheds it."""
DETECTION_S = 8.0
"""By then the shop's processes have noticed the fault."""

KEPT, OLD, *NEW = PRODUCTS


class CartOwner:
    """One caller at two gateways, and what its acknowledged changes must leave in its cart."""

    def __init__(self, client: httpx.AsyncClient, urls: Sequence[str], login: str) -> None:
        """`login` is "", or the last part of a route that logs in."""
        self._client, self._urls, self.login = client, urls, login
        self.expected: Counter[str] = Counter()
        self.failures: list[str] = []
        self.durations_s: list[float] = []

    async def prepare(self) -> None:
        """Log in and fill the cart. Raises CannotMeasure."""
        account = {"email": f"{secrets.token_hex(8)}@example.com"}
        if self.has_account:
            account["password"] = secrets.token_urlsafe()
            await self._send(0, "POST /api/auth/register", **account)
        if self.login and (got := await self._send(0, f"POST /api/auth/{self.login}", **account)):
            if self.login == "login":
                self._client.headers["authorization"] = f"Bearer {got.json()['access_token']}"
            else:
                self._client.headers["x-csrf-token"] = got.json()["csrf_token"]
        await self.add(0, OLD)
        await self.add(1, KEPT)
        if self.failures:
            raise CannotMeasure(f"a request failed before the fault: {self.failures[0]}")

    @property
    def has_account(self) -> bool:
        return self.login in ("session", "login")

    async def shop(self) -> None:
        """On each side, browse, add to a common line, and add and remove a line of its own."""
        for side in (0, 1):
            await self.add(side, KEPT)
            await self.add(side, NEW[side])
            for page in ("/", "/search", f"/product/{KEPT}", "/cart"):
                await self._send(side, f"GET {page}")
                await asyncio.sleep(READING_S)
            await self.remove(side, NEW[side])
        if OLD in self.expected and not self.has_account:  # an account's lines need a quorum
            await self.remove(0, OLD)

    async def add(self, side: int, id: str) -> None:
        if await self._send(side, "POST /api/cart/items", product_id=id, quantity=1):
            self.expected[id] += 1

    async def remove(self, side: int, id: str) -> None:
        if await self._send(side, f"DELETE /api/cart/items/{id}"):
            del self.expected[id]

    async def find_difference(self) -> str:
        for url in self._urls:
            found = None
            with suppress(httpx.HTTPError):
                cart = (await self._client.get(f"{url}/api/cart")).raise_for_status().json()
                found = {line["product_id"]: line["quantity"] for line in cart["lines"]}
            if found != self.expected:
                return f"{url} has {found} instead of {dict(self.expected)}"
        return ""

    async def _send(self, side: int, line: str, **body: Any) -> httpx.Response | None:
        (method, path), now_s = line.split(), asyncio.get_running_loop().time
        started_s = now_s()
        try:
            got = await self._client.request(method, self._urls[side] + path, json=body or None)
            return got.raise_for_status()
        except httpx.HTTPError as error:
            self.failures.append(f"{line}: {error!r:.160}")
            return None
        finally:
            self.durations_s.append(now_s() - started_s)


async def run_cart_faults(
    directory: Path | None, log: Callable[[str], None], logs: Path
) -> list[Verdict]:
    """Raises CannotMeasure."""
    log("starting three zones")
    no_reuse = httpx.Limits(max_keepalive_connections=0)  # httpx does not retry on a closed one
    connect = partial(httpx.AsyncClient, timeout=TIMEOUT_S, limits=no_reuse, trust_env=False)
    async with Fleet(3, 100, directory, logs=logs, use_proxy=True) as fleet:
        urls = await asyncio.gather(*map(fleet.start_gateway, ("z1", "z2")))
        verdicts = []
        for name, fault in (
            ("with one node left", fleet.without_nodes("z2", "z3")),
            ("on both sides of a partition", fleet.isolate("z1")),
        ):
            log(f"changing carts {name}")
            verdicts += await check_carts(name, fault, connect, urls)
        return verdicts


async def check_carts(
    name: str,
    fault: AbstractAsyncContextManager[None],
    connect: Callable[[], httpx.AsyncClient],
    urls: Sequence[str],
) -> list[Verdict]:
    """Shop at two gateways from the start of the fault. Raises CannotMeasure."""
    async with AsyncExitStack() as stack:
        owners = [
            CartOwner(await stack.enter_async_context(connect()), urls, login)
            for login in ("", "guest", "session", "login")
        ]

        async def time_slowest_s(act: Callable[[CartOwner], Awaitable[None]]) -> float:
            for each in owners:
                each.durations_s.clear()
            await asyncio.gather(*map(act, owners))
            return max(max(each.durations_s) for each in owners)

        for each in owners:
            await each.prepare()
        async with fault:
            early_s, _ = await asyncio.gather(
                time_slowest_s(CartOwner.shop), asyncio.sleep(DETECTION_S)
            )
            late_s = await time_slowest_s(CartOwner.shop)
        failures = [failure for each in owners for failure in each.failures]
        speed = f"the slowest took {early_s:.2f} s as the fault began, and {late_s:.2f} s later"
        difference, waited_s = await _wait_for_carts(owners)
    return [
        Verdict(
            claim=f"every page and cart change succeeds {name}",
            holds=not failures,
            because=f"{len(failures)} failed, such as {failures[0]}" if failures else speed,
        ),
        Verdict(
            claim=f"no line added {name} is lost, and no removed one returns",
            holds=not difference,
            because=difference or f"{len(owners)} carts were right after {waited_s:.1f} s",
        ),
    ]


async def _wait_for_carts(owners: Sequence[CartOwner]) -> tuple[str, float]:
    """Return a difference that outlasts RECOVERY_S, or "", and the seconds waited."""
    now_s = asyncio.get_running_loop().time
    started_s = now_s()
    while True:
        difference = max([await each.find_difference() for each in owners])
        if not difference or now_s() - started_s > RECOVERY_S:
            return difference, now_s() - started_s
        await asyncio.sleep(POLL_S)
