"""Map keys to tokens and partitions (Dynamo paper, section 4.2).

    token     = h1 of MurmurHash3 x64 128(partition key, seed = table id), unsigned
    partition = token >> (64 - log2 Q)

Invariant: the sort key takes no part, so all items of a partition key share their replicas.

For other languages: hash exactly the bytes of the partition key, without length or terminator. h1
is the first 8 digest bytes, little-endian. The unsigned 32-bit seed initializes h1 and h2; pass the
same bits if the library takes a signed seed. `tests/unit/dynamo/ring/test_hashing.py` has test
vectors.

The table id keeps a hot key from hitting the same partition in every table. It is a seed because a
prefix would copy each key.
"""

from typing import Final

import mmh3

from dynamo.model.types import PartitionId, TableId, Token

TOKEN_BITS: Final = 64
"""The width of a token; the ring is the numbers 0 <= token < 2 ** TOKEN_BITS."""

TABLE_ID_MAX: Final = 2**32 - 1
"""The table id is a 32-bit seed; `token_of` raises for larger ones."""

PARTITIONS_MAX: Final = 2**16
"""The largest Q. More would make rings large and planning slow."""


_hash: Final = mmh3.mmh3_x64_128_uintdigest
_H1: Final = (1 << 64) - 1
"""The mask for the first half of the hash."""


def token_of(table: TableId, partition_key: bytes) -> Token:
    """Return a partition key's position on the ring."""
    # Interpreted, a call of a NewType costs as much as the hash.
    return _hash(partition_key, table) & _H1  # type: ignore[return-value]


def partition_of(token: Token, partitions: int) -> PartitionId:
    """The partition that covers `token`, with Q = `partitions`, a power of two.

    A partition is an equal range of tokens, so doubling Q would split each into two neighbours:
    partition_of(t, 2 * Q) // 2 == partition_of(t, Q).
    """
    # A power of two 2 ** b has a bit length of b + 1: this shifts by 64 - b.
    return token >> (TOKEN_BITS + 1 - partitions.bit_length())  # type: ignore[return-value]


def list_partitions(table: TableId, keys: list[bytes], partitions: int) -> list[PartitionId]:
    """Return the `partition_of` each partition key's token."""
    shift = TOKEN_BITS + 1 - partitions.bit_length()
    return [(_hash(key, table) & _H1) >> shift for key in keys]  # type: ignore[misc]


def partitions_are_legal(partitions: int) -> bool:
    """Whether `partitions` may be a ring's Q: a power of two, at most PARTITIONS_MAX."""
    return 1 <= partitions <= PARTITIONS_MAX and partitions & (partitions - 1) == 0
