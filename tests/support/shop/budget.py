"""The gateway and all services in virtual time, with a count of each request's store requests."""

import asyncio
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import replace
from email.message import Message
from pathlib import Path
from typing import Any, NamedTuple

from timing.virtual_loop import passing

from dynamo_shop.services.email.servicer import SERVICE, EmailService
from shop.catalog import product
from shop.regions import RegionalShop, shop_over
from shop.store import MemoryStore

REQUEST_S, COLD_S = 0.001, 31
"""What each store request takes, and after how long the caches of products and policies are empty.
Nothing else takes time."""
WORKING = ("catalog", "search", "order", "review", "inventory")

_LOG: ContextVar[list[str] | None] = ContextVar("log", default=None)


class Cost(NamedTuple):
    requests: list[str]
    """Each as `read TABLE` or `write TABLE`. A batch is one request."""
    in_a_row: int
    result: Any


@asynccontextmanager
async def metered_shop(
    ledger_file: Path, mails: list[Message] | None = None
) -> AsyncIterator[RegionalShop]:
    """With `mails`, which receives the emails, orders are also paid, packed and booked."""

    class Outbox(EmailService):
        async def _send(self, mail: Message, timeout_ms: float, **log_fields: str) -> None:
            if mails is not None:
                mails.append(mail)

    async def record(table: str, writes: bool) -> None:
        if (log := _LOG.get()) is not None:
            log.append(f"{'write' if writes else 'read'} {table}")
            await passing(REQUEST_S)
        await asyncio.sleep(0)

    def run_at_once(executor: object, function: Any, *arguments: Any) -> Any:
        done = loop.create_future()
        done.set_result(function(*arguments))
        return done

    loop: Any = asyncio.get_running_loop()
    loop.run_in_executor = run_at_once
    store: Any = MemoryStore(record)
    working = WORKING if mails is None else (*WORKING, "checkout", "payment", "seller", "user")
    fakes = [replace(SERVICE, make=Outbox)]
    async with shop_over(store, ledger_file, working=working, fakes=fakes) as shop:
        yield shop


async def measure(shop: RegionalShop, request: Awaitable[Any]) -> Cost:
    """Let the caches expire, but no login, and count what a request does until its response."""
    shop.skipped_ms -= COLD_S * 1000
    await passing(COLD_S)
    clock, log = asyncio.get_running_loop().time, list[str]()
    token, started_s = _LOG.set(log), clock()
    try:
        result = await request
    finally:
        _LOG.reset(token)
    return Cost([*log], round((clock() - started_s) / REQUEST_S), result)


async def stock_shirts(shop: RegionalShop, groups: int, variants: int, categories: int) -> None:
    """Add groups `teeG` of variants `teeG-V`. Most groups have a featured one."""
    for group in range(groups):
        shirts = [
            product(
                f"tee{group}-{variant}",
                f"Tee {group}",
                group_id=f"tee{group}",
                attributes={"size": str(variant % 5), "color": str(variant // 5)},
                categories=["Shirts", f"Line {group % categories}"],
                featured=group > 0 and variant == 0,
            )
            for variant in range(variants)
        ]
        await shop.call("catalog.BatchPutProducts", products=shirts)
        for each in shirts:
            await shop.call(
                "inventory.Adjust", product_id=each.product_id, difference=999, request_id="new"
            )
