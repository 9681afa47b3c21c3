"""An ordered key set with cheap inserts: buckets by two-byte prefix, each sorted on demand.

The prefix of an item key is its partition, so a bucket is small enough to sort on the event loop.
All registers and hints share one large bucket, so a bucket is also sorted as keys are added.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from functools import partial
from itertools import chain
from typing import Final

_PREFIX_BYTES: Final = 2
_INSERTED_MAX: Final = 32
"""Up to this many new keys are inserted into a sorted bucket; for more, it is sorted again."""
UNSORTED_KEYS: Final = 4096
"""New keys after which they are put in order without waiting for a read. Raising it: fewer sorts,
and a longer pause for each."""


class KeyIndex:
    """A set of keys that can be read in order between two bounds."""

    def __init__(self) -> None:
        self._buckets: dict[bytes, list[bytes]] = {}
        self._prefixes: list[bytes] = []
        self._unsorted: dict[bytes, int] = {}
        """By prefix: how many of the bucket's first keys are in order."""

    def copied(self) -> KeyIndex:
        copy = KeyIndex()
        copy._buckets = {prefix: bucket.copy() for prefix, bucket in self._buckets.items()}
        copy._prefixes, copy._unsorted = self._prefixes.copy(), self._unsorted.copy()
        return copy

    def add(self, key: bytes) -> None:
        """Add a key that is not in the index."""
        prefix = key[:_PREFIX_BYTES]
        bucket = self._buckets.get(prefix)
        if bucket is None:
            self._buckets[prefix] = [key]
            insort(self._prefixes, prefix)
            return
        if prefix in self._unsorted:
            if len(bucket) - self._unsorted[prefix] >= UNSORTED_KEYS:
                bucket.sort()
                self._unsorted[prefix] = len(bucket)
        elif key < bucket[-1]:
            self._unsorted[prefix] = len(bucket)
        bucket.append(key)

    def discard(self, key: bytes) -> None:
        """Remove a key that is in the index."""
        prefix = key[:_PREFIX_BYTES]
        bucket = self._sorted(prefix)
        del bucket[bisect_left(bucket, key)]
        if not bucket:
            del self._buckets[prefix]
            del self._prefixes[bisect_left(self._prefixes, prefix)]

    def reaches(self, after: bytes, until: bytes) -> bool:
        """Return False if no key lies in the range. True is certain only within one bucket."""
        prefixes, prefix = self._prefixes, after[:_PREFIX_BYTES]
        if prefix == until[:_PREFIX_BYTES] and prefix in self._buckets:
            bucket = self._sorted(prefix)
            return bisect_right(bucket, after) < bisect_left(bucket, until)
        first = bisect_left(prefixes, prefix)
        return first < len(prefixes) and prefixes[first] < until

    def between(self, after: bytes, until: bytes, *, reverse: bool = False) -> Iterator[bytes]:
        """Yield the keys with after < key < until, in order. Do not modify the index meanwhile."""
        first = bisect_left(self._prefixes, after[:_PREFIX_BYTES])
        prefixes = self._prefixes[first : bisect_left(self._prefixes, until)]
        read = partial(self._read_bucket, after, until, reverse)
        return chain.from_iterable(map(read, reversed(prefixes) if reverse else prefixes))

    def _read_bucket(
        self, after: bytes, until: bytes, reverse: bool, prefix: bytes
    ) -> Iterator[bytes]:
        bucket = self._sorted(prefix)
        indexes = range(bisect_right(bucket, after), bisect_left(bucket, until))
        return map(bucket.__getitem__, reversed(indexes) if reverse else indexes)

    def all(self) -> Iterator[bytes]:
        """Yield every key in order."""
        for prefix in self._prefixes:
            yield from self._sorted(prefix)

    def _sorted(self, prefix: bytes) -> list[bytes]:
        bucket = self._buckets[prefix]
        if prefix in self._unsorted:
            in_order = self._unsorted.pop(prefix)
            if len(bucket) - in_order > _INSERTED_MAX:
                bucket.sort()
            else:
                added = bucket[in_order:]
                del bucket[in_order:]
                for key in added:
                    insort(bucket, key)
        return bucket
