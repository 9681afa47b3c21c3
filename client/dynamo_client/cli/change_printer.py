"""Print the changes of `dynamo watch` as fast as the reader of stdout takes them."""

from collections.abc import Callable
from itertools import count
from typing import Protocol

from dynamo.toolkit.terminal.output_thread import drain_output
from dynamo_client.cli.output import format_context, print_line, print_text
from dynamo_client.errors import LeaseLost
from dynamo_client.streams.group import Group

LEASE_LOST = "the output was blocked for so long that another consumer repeats some changes"


class ChangeStream[T](Protocol):
    @property
    def ready(self) -> bool:
        """Whether a change is buffered."""

    @property
    def cursor(self) -> bytes | None:
        """The position after the changes taken."""

    async def __anext__(self) -> T:
        """Wait for the next change."""


async def print_stream[T](
    changes: ChangeStream[T],
    limit: int | None,
    format_change: Callable[[T], str],
    *,
    start: bytes | None,
    shows_cursor: bool,
) -> None:
    """Print up to `limit` changes, and then the cursor to continue with, unless it is `start`."""
    written = start
    has_failed = False
    try:
        for _ in count() if limit is None else range(limit):
            print_line(format_change(await anext(changes)))
            if not changes.ready:
                await drain_output()
                written = changes.cursor
        await drain_output()
    except OSError:
        has_failed = True
        raise
    finally:
        cursor = written if has_failed else changes.cursor
        if shows_cursor and cursor is not None and cursor != start:
            print_text((), (f"continue with: --cursor {format_context(cursor)}",))


async def print_group[T](
    group: Group[T], limit: int | None, format_change: Callable[[T], str]
) -> None:
    """Join a consumer group, and acknowledge each change once it is written."""
    try:
        async with group:
            for _ in count() if limit is None else range(limit):
                print_line(format_change(await _take_change(group)))
                await drain_output()
    except LeaseLost:  # while leaving, after the last change
        print_text((), (LEASE_LOST,))


async def _take_change[T](group: Group[T]) -> T:
    while True:
        try:
            return await anext(group)
        except LeaseLost:
            print_text((), (LEASE_LOST,))
