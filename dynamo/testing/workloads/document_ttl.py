"""Check that an expiring CRDT document is visible either whole or not at all.

One client owns each document. Each change adds the next number to a set and extends the TTL, or
starts a new generation if the document has expired. A read must return every number from a possible
start of the generation to the newest. Only unanswered changes may be missing.
"""

from collections import Counter
from typing import Any

from dynamo.config import TableConfig
from dynamo.crdt.documents import read
from dynamo.crdt.entries import Entry, Kind, encode_change
from dynamo.messages.kv import GET, PUT, Get, Put
from dynamo.model.pr import NO_PR
from dynamo.model.types import TableId
from dynamo.records.codec import decode_document_value
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.store import Violation
from dynamo.testing.workloads.ttl import OFFSET_MS, TTL_MS, TTL_SKEW_MS, TtlClient

DOCUMENT_TTL_TABLE = TableConfig("ending-page", TableId(91), 3, 2, 2, "crdt", sloppy=False)
CHANGES_MAX = 6
"""Changes and touches per generation."""
ELEMENT = b"life value %d"


class DocumentTtlClient(TtlClient):
    """Updates, touches and reads one expiring document."""

    table, first_client = DOCUMENT_TTL_TABLE, 1500
    untouchable_ms = 2 * TTL_SKEW_MS

    def __init__(self, number: int, cluster: Cluster, counts: Counter[str], values: int) -> None:
        super().__init__(number, cluster, counts, values)
        self._number = self._changes = 0
        """The newest number, and the changes since the last observed expiry."""
        self._unanswered: set[int] = set()
        self._possible_starts: set[int] = set()
        """The numbers that may have started the current generation."""

    def _act(self) -> None:
        has_expired = self.world.now > self._expiry_max_ms and self._gone_ms <= self.world.now
        if has_expired:
            self.values += 1
            self._changes = 0
        if has_expired and self.is_done():
            return
        kind = self.rng.random()
        if has_expired or (self._changes < CHANGES_MAX and kind < 0.3):
            self._change()
        elif self._changes < CHANGES_MAX and kind < 0.5:
            self._changes += 1
            self._touch()
        else:
            self._read()

    def _change(self) -> None:
        self._changes += 1
        self._number += 1
        number, began_ms, ttl_ms = self._number, self.world.now, self.rng.choice(TTL_MS)
        certainly_expired = self._all_answered and began_ms > self._gone_ms + 2 * OFFSET_MS
        begins = began_ms > self._expiry_max_ms or certainly_expired
        expiry_min_ms, was_answered = self._expiry_min_ms, self._all_answered or begins
        self._possible_starts = {number} if begins else {*self._possible_starts, number}
        self._ttl_ms, self._all_answered, self._gone_ms = ttl_ms, False, float("inf")
        self._expiry_min_ms, self._expiry_max_ms = (
            0.0,
            max(self._expiry_max_ms, self._latest_ms(began_ms)),
        )
        self._unanswered.add(number)
        entry = encode_change(Entry((), Kind.SET, ELEMENT % number))
        written = None, entry, self._operation(), 0, True, False, ttl_ms

        def on_response(response: Any) -> None:
            if self._record_response(response, "ttl change"):
                self._unanswered.discard(number)
                self._all_answered = was_answered
                if self.world.now + TTL_SKEW_MS + 2 * OFFSET_MS < expiry_min_ms:
                    self._possible_starts.discard(number)
                self._expiry_min_ms = began_ms + ttl_ms - 2 * OFFSET_MS
            self.next()

        self._send(Put._make((PUT, *self._head(), *written)), on_response)

    def _latest_ms(self, began_ms: float) -> float:
        """Allow for nodes rounding a document's expiry up."""
        return super()._latest_ms(began_ms) + self._ttl_ms / 64

    def _read(self) -> None:
        began_ms, gone_ms = self.world.now, self._gone_ms

        def on_response(response: Any) -> None:
            if not self._record_response(response, "ttl get"):
                self.next()
                return
            elements: set[bytes] = read(
                map(decode_document_value, response.payloads), (), Kind.SET, bytes
            )
            if elements:
                if began_ms > self._expiry_max_ms or (
                    self._all_answered and began_ms > gone_ms + 2 * OFFSET_MS
                ):
                    raise Violation(f"{self.name} read an expired document: {self._describe()}")
                self._possible_starts = self._check_generation(elements)
            elif self.world.now < self._expiry_min_ms:
                raise Violation(f"{self.name}'s document expired early: {self._describe()}")
            else:
                self._gone_ms = min(self._gone_ms, self.world.now)
            self.next()

        self._send(Get._make((GET, *self._head(), 0, True, False, NO_PR)), on_response)

    def _check_generation(self, elements: set[bytes]) -> set[int]:
        """Return the starts still possible. Raise Violation if the generation is incomplete."""
        for first in sorted(self._possible_starts):
            numbers = range(first, self._number + 1)
            missing = {number for number in numbers if ELEMENT % number not in elements}
            if missing <= self._unanswered and elements <= {ELEMENT % number for number in numbers}:
                # An unanswered request may have extended the TTL, reviving earlier elements.
                return {
                    each
                    for each in self._possible_starts
                    if each >= first or not self._all_answered
                }
        raise Violation(f"{self.name} read only {sorted(elements)}: {self._describe()}")

    def _describe(self) -> str:
        known = f"1 to {self._number}, beginning with one of {sorted(self._possible_starts)}"
        return f"{known}, {sorted(self._unanswered)} unanswered; {super()._describe()}"
