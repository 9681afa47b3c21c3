"""Page sizes and page tokens of listing RPCs."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from dynamo_client import Entry, InvalidRequest, StrongTable, Table
from dynamo_shop.domain.errors import InvalidArgument, InvalidPageToken
from dynamo_shop.util.deadline import Deadline

_TOKEN_CHARS, _SCAN_ENTRIES = 200, 500


def parse_limit(limit: int, default: int, most: int) -> int:
    """Return the page size; 0 means `default`. Raises InvalidArgument."""
    if not 0 <= limit <= most:
        raise InvalidArgument("limit", f"limit {limit} is not within 1 to {most}")
    return limit or default


def parse_sort_key(page_token: str) -> str:
    """Check a token that is the previous page's last sort key. Raises InvalidArgument."""
    if len(page_token) > _TOKEN_CHARS or not (page_token.isascii() and page_token.isprintable()):
        raise InvalidPageToken()
    return page_token


def build_page_token(entries: Sequence[Entry], limit: int) -> str:
    """Return the last sort key of a full page, or "" for the last page."""
    return entries[-1].sort_key.decode() if len(entries) == limit else ""


async def query_matching[T](
    table: Table | StrongTable,
    key: str,
    load: Callable[[Entry], Awaitable[T | None]],
    limit: int,
    page_token: str,
    deadline: Deadline,
) -> tuple[list[T], str]:
    """Return a page of what `load` makes of a key's entries, without Nones, and the next token.

    Reads on until the page is full or half the time is used. Raises InvalidArgument or DynamoError.
    """
    page, after, spare_ms = list[T](), parse_sort_key(page_token), deadline.left_ms() / 2
    while True:
        found = table.query(key, start=f"{after}\0", limit=limit + 1, timeout_ms=deadline.left_ms())
        entries = [entry async for entry in found]
        for entry, loaded in zip(entries, await asyncio.gather(*map(load, entries)), strict=True):
            if loaded is not None:
                if len(page) == limit:
                    return page, after
                page.append(loaded)
            after = entry.sort_key.decode()
        if len(entries) <= limit:
            return page, ""
        if deadline.is_over(spare_ms):
            return page, after


async def scan_page(
    table: Table | StrongTable, limit: int, page_token: bytes, timeout_ms: float
) -> tuple[list[Entry], bytes]:
    """Return a page of a table and the next token. Raises InvalidArgument or DynamoError."""
    try:
        entries = table.scan(limit=limit, after=page_token or None, timeout_ms=timeout_ms)
        return [entry async for entry in entries], entries.cursor or b""
    except InvalidRequest:
        if not page_token:
            raise
        raise InvalidPageToken() from None


async def scan_matching(
    table: Table | StrongTable,
    is_wanted: Callable[[Entry], bool],
    limit: int,
    page_token: bytes,
    timeout_ms: float,
) -> tuple[list[Entry], bytes]:
    """Like `scan_page` with a filter. Scans on until the page is full or half the time is used."""
    deadline, found, count = Deadline(timeout_ms), list[Entry](), limit
    while True:
        entries, token = await scan_page(table, count, page_token, deadline.left_ms())
        places, room = [at for at, e in enumerate(entries) if is_wanted(e)], limit - len(found)
        if len(places) > room:  # read them again, for a token that skips no match
            count = places[room]
            continue
        found += [entries[at] for at in places]
        if not token or len(found) == limit or deadline.left_ms() < timeout_ms / 2:
            return found, token
        page_token, count = token, _SCAN_ENTRIES
