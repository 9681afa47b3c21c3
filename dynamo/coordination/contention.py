"""Decides which clients to tell that their bulk work delays other clients.

Invariant: a client is told only of other connections' small requests. It knows better than the
node whether its own are waiting. Probes, watches and administrative requests do not count.

See design/requests.md#bulk-work.
"""

from math import inf
from typing import Any, Final

from dynamo.coordination.item_requests import BATCHES, MALFORMED, SINGLES, count_items
from dynamo.limits import LARGE_WRITE_BYTES
from dynamo.messages.batch import BATCH_PUT
from dynamo.messages.events import Source
from dynamo.messages.kv import CLUSTER_REQUEST, PUTS, REPLICA_GET
from dynamo.messages.query import QUERY, QUERY_KEYS
from dynamo.messages.register_reads import REGISTER_GETS
from dynamo.messages.strong import STRONG_PUT, STRONG_PUTS

RECENT_MS: Final = 250.0
"""How long a request counts. Raising it protects rarer requests; lowering it lets bulk work return
to its full rate sooner."""
NOTICE_INTERVAL_MS: Final = 100.0
SMALL_READ_ITEMS: Final = 32
"""Clients send up to this many concurrent gets in one message."""

_PUTS: Final = frozenset((*PUTS, STRONG_PUT))
_ALWAYS_SMALL: Final = (SINGLES - _PUTS) | {REPLICA_GET}


class Contention:
    """The recent requests of one node's clients."""

    def __init__(self) -> None:
        self._latest: Source = -1
        self._latest_ms = self._other_ms = -inf
        """When `_latest`, and any other client, last sent a small request."""
        self._bulk_ms: dict[Source, float] = {}
        self._notified_ms: dict[Source, float] = {}

    def record(self, source: Source, raw: Any, now_ms: float) -> bool:
        """Note an unparsed request. Return whether to send its client a `ContentionNotice`."""
        should_notify = False
        try:
            kind = raw[0]
            if kind not in _ALWAYS_SMALL and (
                kind not in _PUTS or len(raw[8] or b"") >= LARGE_WRITE_BYTES
            ):
                is_small, should_notify = self._classify(source, raw, now_ms)
                if not is_small:
                    return should_notify
        except MALFORMED:
            return False  # the kernel has closed the connection
        if source != self._latest:
            self._latest, self._other_ms = source, self._latest_ms
        self._latest_ms = now_ms
        return should_notify

    def has_others(self, source: Source, now_ms: float) -> bool:
        """Return whether a client other than `source` has just sent a small request."""
        return now_ms - (self._other_ms if source == self._latest else self._latest_ms) < RECENT_MS

    def disconnect(self, source: Source) -> None:
        """Forget a closed connection."""
        self._bulk_ms.pop(source, None)
        self._notified_ms.pop(source, None)

    def _classify(self, source: Source, raw: Any, now_ms: float) -> tuple[bool, bool]:
        """Return whether any other request is small, and whether to notify its client."""
        kind = raw[0]
        if kind == REGISTER_GETS and len(raw[3]) == 1 and source not in self._bulk_ms:
            return True, False
        if kind in BATCHES:
            items = count_items(raw)
            is_bulk = items > SMALL_READ_ITEMS or kind in (BATCH_PUT, STRONG_PUTS)
            may_yield = items != 1
        elif kind in (QUERY, QUERY_KEYS):
            is_bulk = raw[4][:6] != raw[5][:6]
            may_yield = bool(raw[7] > SMALL_READ_ITEMS)  # only its client knows if it is long
        else:  # a new client learns of the others before its first batch
            return False, kind == CLUSTER_REQUEST and self.has_others(source, now_ms)
        if is_bulk:
            self._bulk_ms[source] = now_ms
        is_small = now_ms - self._bulk_ms.get(source, -inf) > RECENT_MS  # not the end of a batch
        should_notify = (
            (is_bulk or may_yield)
            and self.has_others(source, now_ms)
            and now_ms - self._notified_ms.get(source, -inf) >= NOTICE_INTERVAL_MS
        )
        if should_notify:
            self._notified_ms[source] = now_ms
        return is_small, should_notify
