"""Keys in byte order, in buckets by their first two bytes: cheap to add to, sorted when read.

In an item key the first two bytes are its partition, so a bucket holds what a partition has, and
sorting one is short enough for an event loop. Order across buckets is order of keys, since
a[:2] < b[:2] implies a < b.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from typing import Final

_PREFIX_BYTES: Final = 2


class KeyIndex:
    """A set of keys that can be read in order between two bounds."""

    def __init__(self) -> None:
        self._buckets: dict[bytes, list[bytes]] = {}
        self._prefixes: list[bytes] = []
        self._unsorted: set[bytes] = set()

    def add(self, key: bytes) -> None:
        """Add a key that is not in the index."""
        prefix = key[:_PREFIX_BYTES]
        bucket = self._buckets.get(prefix)
        if bucket is None:
            self._buckets[prefix] = [key]
            insort(self._prefixes, prefix)
            return
        if prefix not in self._unsorted and key < bucket[-1]:
            self._unsorted.add(prefix)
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
        """Whether any partition of that span has a key; no bucket is looked into."""
        prefixes = self._prefixes
        first = bisect_left(prefixes, after[:_PREFIX_BYTES])
        return first < len(prefixes) and prefixes[first] < until

    def between(self, after: bytes, until: bytes, *, reverse: bool = False) -> Iterator[bytes]:
        """The keys with after < key < until, in order, or the last one first; the index must not
        change meanwhile."""
        first = bisect_left(self._prefixes, after[:_PREFIX_BYTES])
        prefixes = self._prefixes[first : bisect_left(self._prefixes, until)]
        for prefix in reversed(prefixes) if reverse else prefixes:
            bucket = self._sorted(prefix)
            places = range(bisect_right(bucket, after), bisect_left(bucket, until))
            for place in reversed(places) if reverse else places:
                yield bucket[place]

    def all(self) -> Iterator[bytes]:
        """Every key, in order."""
        for prefix in self._prefixes:
            yield from self._sorted(prefix)

    def _sorted(self, prefix: bytes) -> list[bytes]:
        bucket = self._buckets[prefix]
        if prefix in self._unsorted:
            self._unsorted.discard(prefix)
            bucket.sort()
        return bucket
