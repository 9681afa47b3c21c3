"""Documents that end, in the hands of one client each: is all that is in one there, or nothing?

    change, ttl ─▶ change · touch · read · wait … ─▶ it has ended ─▶ the next change begins anew

Each change adds the next number to a set, and lets all of it live on; or there is nothing any more,
and it begins a life of its own. So a read shows a run of numbers up to the newest, from one that
may have begun a life, whatever nodes' clocks say within the skew (dynamo.testing.workloads.ttl). Only a
change that was never answered may be missing.
"""

from collections import Counter
from typing import Any

from dynamo.config import TableConfig
from dynamo.crdt.documents import read
from dynamo.crdt.entries import Entry, Kind, packed
from dynamo.messages.kv import GET, PUT, Get, Put
from dynamo.model.types import TableId
from dynamo.records.codec import decode_shown
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.store import Violation
from dynamo.testing.workloads.ttl import LIFE_SKEW_MS, OFFSET_MS, TTL_MS, Keeper

LIFE_PAGE = TableConfig("ending-page", TableId(91), 3, 2, 2, "crdt", sloppy=False)
CHANGES = 6
"""Within one life at most."""
TEXT = b"life value %d"


class PageKeeper(Keeper):
    """One client, its document, and what it knows of its present life."""

    table, first_client = LIFE_PAGE, 1500
    untouchable_ms = 2 * LIFE_SKEW_MS

    def __init__(self, number: int, cluster: Cluster, counts: "Counter[str]", values: int) -> None:
        super().__init__(number, cluster, counts, values)
        self._number = self._changes = 0
        """The newest; how many there were since a read last showed nothing."""
        self._unanswered: set[int] = set()
        self._firsts: set[int] = set()
        """Those that may have begun the present life."""

    def _act(self) -> None:
        is_over = self.world.now > self._most_ms and self._gone_ms <= self.world.now
        if is_over:
            self.values += 1
            self._changes = 0
        if is_over and self.is_done():
            return
        kind = self.rng.random()
        if is_over or (self._changes < CHANGES and kind < 0.3):
            self._change()
        elif self._changes < CHANGES and kind < 0.5:
            self._changes += 1
            self._touch()
        else:
            self._read()

    def _change(self) -> None:
        """The next number."""
        self._changes += 1
        self._number += 1
        number, began_ms, ttl_ms = self._number, self.world.now, self.rng.choice(TTL_MS)
        gone_for_sure = self._is_sure and began_ms > self._gone_ms + 2 * OFFSET_MS
        begins = began_ms > self._most_ms or gone_for_sure
        least_ms, was_sure = self._least_ms, self._is_sure or begins
        self._firsts = {number} if begins else {*self._firsts, number}
        self._ttl_ms, self._is_sure, self._gone_ms = ttl_ms, False, float("inf")
        self._least_ms, self._most_ms = 0.0, max(self._most_ms, self._latest_ms(began_ms))
        self._unanswered.add(number)
        entry = packed(Entry((), Kind.SET, TEXT % number))
        written = None, entry, self._operation(), 0, True, False, ttl_ms

        def answered(answer: Any) -> None:
            if self._is_good(answer, "life change"):
                self._unanswered.discard(number)
                self._is_sure = was_sure
                if self.world.now + LIFE_SKEW_MS + 2 * OFFSET_MS < least_ms:
                    self._firsts.discard(number)
                self._least_ms = began_ms + ttl_ms - 2 * OFFSET_MS
            self.next()

        self._ask(Put._make((PUT, *self._head(), *written)), answered)

    def _latest_ms(self, began_ms: float) -> float:
        """Nodes round a document's end up."""
        return super()._latest_ms(began_ms) + self._ttl_ms / 64

    def _read(self) -> None:
        """What of it is there?"""
        began_ms, gone_ms = self.world.now, self._gone_ms

        def answered(answer: Any) -> None:
            if not self._is_good(answer, "life get"):
                self.next()
                return
            shown: set[bytes] = read(map(decode_shown, answer.payloads), (), Kind.SET, bytes)
            if shown:
                if began_ms > self._most_ms or (
                    self._is_sure and began_ms > gone_ms + 2 * OFFSET_MS
                ):
                    raise Violation(f"{self.name} is shown what had ended: {self._told()}")
                self._firsts = self._possible(shown)
            elif self.world.now < self._least_ms:
                raise Violation(f"{self.name} misses a document that lives: {self._told()}")
            else:
                self._gone_ms = min(self._gone_ms, self.world.now)
            self.next()

        self._ask(Get._make((GET, *self._head(), 0, True, False)), answered)

    def _possible(self, shown: set[bytes]) -> set[int]:
        """Which may have begun the life that is shown. Raises Violation if that is no whole one."""
        for first in sorted(self._firsts):
            numbers = range(first, self._number + 1)
            missing = {number for number in numbers if TEXT % number not in shown}
            if missing <= self._unanswered and shown <= {TEXT % number for number in numbers}:
                # What was never answered may have been in time, and brings back what was before.
                return {each for each in self._firsts if each >= first or not self._is_sure}
        raise Violation(f"{self.name} is shown {sorted(shown)} of a document: {self._told()}")

    def _told(self) -> str:
        known = f"1 to {self._number}, beginning with one of {sorted(self._firsts)}"
        return f"{known}, {sorted(self._unanswered)} unanswered; {super()._told()}"
