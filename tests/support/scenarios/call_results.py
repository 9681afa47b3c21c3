"""Await a client call that returns several results, so that any failure in it is raised."""

from collections.abc import AsyncIterable, Awaitable
from typing import Any

from dynamo_client import DynamoError


async def drain(entries: AsyncIterable[object]) -> object:
    """Return all entries of a query or scan."""
    return [each async for each in entries]


async def check_batch(batch: Awaitable[list[Any]]) -> None:
    """Raise the first error among a batch's results."""
    for result in await batch:
        if isinstance(result, DynamoError):
            raise result
