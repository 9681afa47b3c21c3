"""Lets a restore or an import continue after the items that an earlier attempt has written.

Invariant: items are skipped only if they are exactly those that were written. The source is read
from its beginning to prove that, because an import's objects may have been replaced.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from hashlib import blake2b

import msgpack

from dynamo_client import MSGPACK, Record
from dynamo_client.backups.single_table import Batches
from dynamo_ddb.jobs.runner import Lease


class _Position:
    """The number and the digest of the items read so far, however they were batched."""

    def __init__(self) -> None:
        self.count, self._digest = 0, blake2b(digest_size=16)

    @property
    def checkpoint(self) -> tuple[int, str]:
        return self.count, self._digest.hexdigest()

    def advance(self, records: Sequence[Record]) -> None:
        self.count += len(records)
        for key, sort_key, value in records:
            self._digest.update(msgpack.packb((key, sort_key, MSGPACK.encode(value))))


async def read_unwritten(lease: Lease, read: Callable[[], Batches]) -> AsyncGenerator[list[Record]]:
    """Yield the remaining items, with the last value of each key in a batch.

    The caller must write each batch before it takes the next, and only while the lease is held.
    """
    with lease.tolerate_lapses():
        position, batches, written = _Position(), read(), lease.job.checkpoint
        batch = await _skip(batches, position, written[0]) if written else []
        is_continued = written in (None, position.checkpoint)
        if not is_continued:
            await lease.renew(checkpoint=None)
            position, batches, batch = _Position(), read(), []
        while batch is not None:
            if batch:
                await lease.wait_until_held()
                yield [*{record[:2]: record for record in batch}.values()]
                await asyncio.to_thread(position.advance, batch)
                setbacks = 0 if is_continued else lease.job.setbacks
                lease.defer(checkpoint=position.checkpoint, setbacks=setbacks)
            batch = await anext(batches, None)
        await lease.wait_until_held()


async def _skip(batches: Batches, position: _Position, count: int) -> list[Record] | None:
    """Read `count` items. Return the rest of their last batch, or None if there are fewer."""
    async for batch in batches:
        left = count - position.count
        await asyncio.to_thread(position.advance, batch[:left])
        if position.count == count:
            return batch[left:]
    return None
