"""Refuses to resume a scan in another order than it began in.

A scan follows the hashes of the keys, which the id of the scanned table seeds. After a restore the
same key marks another position, so each record carries the id under which it was found.

See design/backups.md#table-ids-after-a-restore.
"""

from functools import partial

from dynamo.transactions.engine.ranges import ReadPage, RecordPage
from dynamo.transactions.values import Record


def keep_order(read: ReadPage, after: Record | None) -> ReadPage:
    """Return a reader that raises InvalidRequest unless all pages have the order of `after`."""
    return partial(_read_in_order, read, 0 if after is None else after.order)


async def _read_in_order(read: ReadPage, order: int, limit: int, deadline_ms: float) -> RecordPage:
    page = await read(limit, deadline_ms)
    if not page.order:
        return page
    page.check_order(order)
    following = page.following and partial(_read_in_order, page.following, page.order)
    records = [each.with_order(page.order) for each in page.records]
    end = page.end and page.end.with_order(page.order)
    return page._replace(records=records, following=following, end=end)
