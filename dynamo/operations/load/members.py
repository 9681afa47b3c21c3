"""Ask one member for its load, or change its logging. A failure is returned as its reason."""

import asyncio
from typing import Any

import msgspec

from dynamo.errors import Unavailable
from dynamo.messages.diagnostics import CONFIGURE_LOG, LOAD_REQUEST, LOAD_RESPONSE
from dynamo.model.load import MemberLoad
from dynamo.toolkit.health.reports import Ask

POLL_S = 0.2


async def fetch_load(
    ask: Ask, seconds: int, table: str = "", region: str = "", wait_s: float | None = 0.0
) -> MemberLoad | str:
    """Start a count of the items, and wait up to `wait_s` for it. With None, start none."""
    loop, fields = asyncio.get_running_loop(), (seconds, table, region)
    until_s = loop.time() + (wait_s or 0.0)
    try:
        first = latest = _decode(
            await ask(LOAD_REQUEST, LOAD_RESPONSE, *fields, wait_s is not None)
        )
        while latest.is_counting and loop.time() < until_s:
            await asyncio.sleep(POLL_S)
            latest = _decode(await ask(LOAD_REQUEST, LOAD_RESPONSE, *fields, False))
    except Unavailable as error:
        return error.failure.message
    # All members then report the requests of the same period, however long they count.
    contents = first.contents | latest.contents
    return msgspec.structs.replace(first, contents=contents, is_counting=latest.is_counting)


async def configure_log(ask: Ask, level: str, slow_ms: int) -> MemberLoad | str:
    """Return a report with only the settings. Raises AccessDenied."""
    try:
        return _decode(await ask(CONFIGURE_LOG, LOAD_RESPONSE, level, slow_ms))
    except Unavailable as error:
        return error.failure.message


def _decode(response: Any) -> MemberLoad:
    return msgspec.convert(response.report, MemberLoad, str_keys=True)
