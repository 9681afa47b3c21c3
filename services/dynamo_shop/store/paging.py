"""Page sizes and page tokens of listing RPCs."""

from collections.abc import Sequence

from dynamo_client import Entry, InvalidRequest, StrongTable, Table
from dynamo_shop.domain.errors import InvalidArgument, InvalidPageToken

_TOKEN_CHARS = 200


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
