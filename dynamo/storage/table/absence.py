"""Tells a key that is not in the table from one that a damaged page hides.

LMDB has no page checksums, so a flipped bit in a key, or in the branch above it, makes a lookup
miss. The search then ends beside a row that fails its checksum, or that is on the wrong side of the
key. A page that has lost whole rows, or is an older version of itself, shows neither sign.

See design/records.md#causal-histories.
"""

import lmdb

from dynamo.storage.checksum import has_checksum
from dynamo.storage.table.long_keys import DIRECT_BYTES_MAX


def may_hide(reading: "lmdb.Transaction[memoryview]", key: bytes) -> bool:
    """Return whether the rows on both sides of a missing key show damage. Raises lmdb.Error."""
    if len(key) > DIRECT_BYTES_MAX:
        return False
    rows = reading.cursor()
    if has_next := rows.set_range(key):
        found, value = rows.item()
        if (after := bytes(found)) <= key or not _is_intact(after, value):
            return True
    if not (rows.prev() if has_next else rows.last()):
        return False
    found, value = rows.item()
    return (before := bytes(found)) >= key or not _is_intact(before, value)


def _is_intact(key: bytes, value: memoryview) -> bool:
    """The link to a bucket of long keys has no checksum."""
    return has_checksum(key, value) or len(key) == DIRECT_BYTES_MAX + 1
