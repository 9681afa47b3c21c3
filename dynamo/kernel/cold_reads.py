"""Parks requests whose records are not in the page cache, so that others proceed.

    request ─▶ key read recently, or its pages cached? ─ yes ─▶ the core
                        └ no ─▶ parked while the disk reads ─▶ the core, with its age

To the core a parked request is one that spent longer in the network. One whose deadline has passed
goes to the core at once, to be rejected without any read.

Invariant: a message overtakes an earlier one from its sender only if both are among the reads,
writes and responses listed here and they share no key. Any other message, such as a new epoch,
waits for everything before it and holds back everything after it.

See design/storage.md#cold-reads.
"""

from collections import Counter
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from dynamo.coordination.deadlines import AGE_CHECK_MIN_MS, find_age_limit_ms
from dynamo.coordination.state import CoordinatorState
from dynamo.kernel.read_sets import ReadSet, find_read_set
from dynamo.messages.batch import REPLICA_GETS
from dynamo.messages.events import ClientGone, Event, PeerDown, Received, Source
from dynamo.messages.kv import REPLICA_GET
from dynamo.messages.register_reads import REGISTER_GETS
from dynamo.metrics import Metrics
from dynamo.model.keys import register_key
from dynamo.ports import Prefetcher

PARKED_MAX: Final = 1024
"""Parked messages. Beyond it the oldest is handled at once, which blocks the loop on the disk."""
PARKED_BYTES_MAX: Final = 32 << 20
"""The same limit on their size."""
PARKED_MS_MAX: Final = 1000.0
"""The longest wait, after which a message is handled even if its pages are missing."""
POLLED_AT_ONCE: Final = 32
"""Unfinished reads checked per poll. Raising it: more CPU is spent while the disk is slow."""
WARM_KEYS_MAX: Final = 32_768
"""Keys per generation that are assumed to be cached, about 64 bytes each; two are kept."""
WARM_MS: Final = 30_000.0
"""The lifetime of a generation. Raising it: more of its pages may have been evicted."""
COALESCED_KEYS: Final = range(3, 65)
"""The usual sizes of a node's share of a client's concurrent gets. Larger batches wait as a whole.

See design/requests.md#concurrent-requests.
"""

_GROUPS: Final = (REPLICA_GETS, REGISTER_GETS)
_ROW_BYTES: Final = 4096
"""The page that a prefetch in progress may hold for each row."""


class _Parked(NamedTuple):
    source: Source
    message: tuple[Any, ...]
    read_set: ReadSet | None
    """None for a message that keeps its place in the sender's order."""
    size: int
    sent_ms: float
    due_ms: float
    age_limit_ms: float
    """The age from which the core rejects the message."""


class ColdReadGate:
    """The parked messages of one node. The caller polls `release` while there are any."""

    def __init__(
        self, prefetcher: Prefetcher, state: Callable[[], CoordinatorState], metrics: Metrics
    ) -> None:
        self._prefetcher, self._state, self._metrics = prefetcher, state, metrics
        self.parked: list[_Parked] = []
        self._bytes = 0
        self._by_source: Counter[Source] = Counter()
        self._barriers: Counter[Source] = Counter()
        self._by_key: Counter[bytes] = Counter()
        self._warm: set[int] = set()
        """Hashes of recently read keys, none of which is parked."""
        self._older: set[int] = set()
        self._rotate_ms = 0.0

    def admit(self, event: Event, now_ms: float) -> Event:
        """Return the event without the messages that must wait. Raises what store reads raise."""
        if isinstance(event, Received):
            return self._admit_messages(event, now_ms)
        if isinstance(event, ClientGone):
            self._disconnect(event.source)
        elif isinstance(event, PeerDown):
            self._disconnect(event.node)
        return event

    def _admit_messages(self, event: Received, now_ms: float) -> Received:
        if now_ms >= self._rotate_ms or len(self._warm) >= WARM_KEYS_MAX:
            is_recent = now_ms < self._rotate_ms + WARM_MS
            self._older, self._warm = self._warm if is_recent else set(), set()
            self._rotate_ms = now_ms + WARM_MS
        source, warm = event.source, self._warm
        is_held, is_changed = source in self._barriers, False
        passed: list[tuple[Any, ...]] = []
        state, age_ms = self._state(), event.age_ms
        for message in event.messages:
            if (not is_held and _is_warm_get(message, warm)) or (
                age_ms >= AGE_CHECK_MIN_MS and age_ms >= find_age_limit_ms(source, message, state)
            ):
                passed.append(message)
                continue
            read_set = find_read_set(state, message)
            if not is_held and self._may_pass(source, read_set):
                passed.append(message)
                continue
            if not is_held and (head := self._cut_before_cold_key(source, message, read_set)):
                passed.append(head)
                is_changed = True
                continue
            sent_ms, due_ms = now_ms - event.age_ms, now_ms + PARKED_MS_MAX
            rows = 0 if read_set is None else read_set.count_rows()
            size = _size(message, 4) + rows * _ROW_BYTES
            limit_ms = find_age_limit_ms(source, message, state)
            self._park(_Parked(source, message, read_set, size, sent_ms, due_ms, limit_ms))
            is_held = is_held or read_set is None
        if len(passed) == len(event.messages) and not is_changed:
            return event
        return Received(source, passed, event.age_ms)

    def is_full(self) -> bool:
        """Return whether `release` must be called before more messages are admitted."""
        return len(self.parked) > PARKED_MAX or self._bytes > PARKED_BYTES_MAX

    def release(self, now_ms: float) -> list[Received]:
        """Return the messages that no longer have to wait, in the order in which to handle them."""
        released: list[Received] = []
        waiting: list[_Parked] = []
        sources: set[Source] = set()
        held: set[Source] = set()
        keys: set[bytes] = set()
        polled = seen = 0
        for entry in self.parked:
            if polled == POLLED_AT_ONCE:
                break
            seen += 1
            source, read_set = entry.source, entry.read_set
            is_over = (
                len(self.parked) - len(released) > PARKED_MAX or self._bytes > PARKED_BYTES_MAX
            )
            is_late = now_ms - entry.sent_ms >= entry.age_limit_ms
            if is_late or (not waiting and (is_over or now_ms >= entry.due_ms)):
                is_ready = True
            elif read_set is None:
                is_ready = source not in sources
            elif source in held or not keys.isdisjoint(read_set.keys):
                is_ready = False
            else:
                is_ready = self._load(read_set)
                polled += not is_ready
            if is_ready:
                self._unpark(entry, is_read=not is_late)
                released.append(Received(source, (entry.message,), now_ms - entry.sent_ms))
                continue
            waiting.append(entry)
            sources.add(source)
            if read_set is None:
                held.add(source)
            else:
                keys.update(read_set.keys)
        self.parked[:seen] = waiting
        return released

    def _disconnect(self, source: Source) -> None:
        """Drop the messages of a closed connection, as if they were still in the network."""
        if source in self._by_source:
            for entry in self.parked:
                if entry.source == source:
                    self._unpark(entry, is_read=False)
            self.parked = [entry for entry in self.parked if entry.source != source]

    def _may_pass(self, source: Source, read_set: ReadSet | None) -> bool:
        if read_set is None:
            return source not in self._by_source
        for key in read_set.keys:
            if hash(key) not in self._warm and hash(key) not in self._older:
                is_behind = any(each in self._by_key for each in read_set.keys)
                return not is_behind and self._load(read_set)
        self._note_warm(read_set)
        return read_set.scan is None or self._load(read_set)

    def _cut_before_cold_key(
        self, source: Source, message: tuple[Any, ...], read_set: ReadSet | None
    ) -> tuple[Any, ...]:
        """Shorten a client's coalesced gets to their cached start, or return ().

        The client repeats the rest one by one, so its hot keys do not wait for the cold one.
        """
        if read_set is None or message[0] not in _GROUPS or not isinstance(source, int):
            return ()
        kind, id, digests, keys, *rest = message
        if len(keys) not in COALESCED_KEYS:
            return ()
        count = 0
        while count < len(keys) and self._may_pass(source, ReadSet((read_set.keys[count],))):
            count += 1
        if not count:
            return ()
        if kind == REPLICA_GETS:
            digests = min(digests, count)
        return kind, id, digests, keys[:count], *rest

    def _load(self, read_set: ReadSet) -> bool:
        if read_set.scan is not None:
            after, until, limit, reverse = read_set.scan
            if read_set.skips_values:
                return self._prefetcher.load_key_range(after, until, limit)
            return self._prefetcher.load_range(after, until, limit, reverse=reverse)
        if read_set.keys and not self._prefetcher.load_keys(read_set.keys):
            return False
        self._note_warm(read_set)
        return True

    def _note_warm(self, read_set: ReadSet) -> None:
        for key in read_set.keys:
            if key not in self._by_key:
                self._warm.add(hash(key))

    def _park(self, entry: _Parked) -> None:
        self.parked.append(entry)
        self._bytes += entry.size
        self._by_source[entry.source] += 1
        if entry.read_set is None:
            self._barriers[entry.source] += 1
            return
        self._metrics.cold_reads += 1
        for key in entry.read_set.keys:
            self._by_key[key] += 1
            self._warm.discard(hash(key))
            self._older.discard(hash(key))

    def _unpark(self, entry: _Parked, *, is_read: bool) -> None:
        self._bytes -= entry.size
        _decrement(self._by_source, entry.source)
        if entry.read_set is None:
            _decrement(self._barriers, entry.source)
            return
        for key in entry.read_set.keys:
            _decrement(self._by_key, key)
        if is_read:
            self._note_warm(entry.read_set)


def _is_warm_get(message: tuple[Any, ...], warm: set[int]) -> bool:
    """Recognize the commonest messages without parsing them."""
    try:
        if message[0] == REPLICA_GETS:
            return warm.issuperset(map(hash, message[3]))
        if message[0] == REGISTER_GETS:
            return warm.issuperset(map(hash, map(register_key, message[3])))
        return message[0] == REPLICA_GET and hash(message[2]) in warm
    except IndexError, TypeError:
        return False


def _decrement(counts: Counter[Any], key: object) -> None:
    counts[key] -= 1
    if not counts[key]:
        del counts[key]


def _size(value: object, depth: int) -> int:
    """Estimate the bytes of a decoded message, down to the depth of a batch's values."""
    if isinstance(value, bytes | str):
        return len(value)
    if depth and isinstance(value, tuple):
        return sum([_size(each, depth - 1) for each in value])
    return 8
