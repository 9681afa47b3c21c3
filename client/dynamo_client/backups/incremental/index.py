"""The `index` stream, which has an entry for each key of a backup.

    digest of the record (16 bytes) · Merkle hash (8) · size of the key and the record (8)

Releases up to 0.5.0 write only the digest. A backup with a `roots` stream has no such entries.
"""

import struct
from collections.abc import Iterator, Sequence
from hashlib import blake2b
from operator import itemgetter

from dynamo.errors import CorruptData
from dynamo.model.types import ItemKey
from dynamo_client.backups.repository.chains import ChainReader
from dynamo_client.backups.repository.files import LocationError, LocationOutage
from dynamo_client.backups.repository.streams import Row

DIGEST_BYTES = 16
_ENTRY = struct.Struct(f">{DIGEST_BYTES}sQQ")


class UnusableParent(LocationError):
    """The index of the backup to build on is damaged or unreadable."""


def build_entry(key: ItemKey, record: bytes, hashed: int) -> bytes:
    digest = blake2b(record, digest_size=DIGEST_BYTES).digest()
    return _ENTRY.pack(digest, hashed, len(key) + len(record))


def read_size(entry: bytes) -> int:
    return int.from_bytes(entry[DIGEST_BYTES + 8 :])


def read_hashes(entries: Sequence[Row]) -> Sequence[int]:
    return struct.unpack(f">{4 * len(entries)}Q", b"".join(map(itemgetter(1), entries)))[2::4]


def read_index(index: ChainReader, partitions: range) -> Iterator[list[Row]]:
    """Yield batches of entries. Blocks. Raises UnusableParent, LocationOutage."""
    try:
        yield from index.read_batches(partitions)
    except LocationOutage:
        raise
    except (CorruptData, LocationError) as error:
        raise UnusableParent(str(error)) from None
