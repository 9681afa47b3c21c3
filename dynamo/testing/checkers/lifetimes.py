"""What a read may return from an item whose writes expire, are touched and are retried.

All attempts of a write are one value. Its TTL may count from any of them, and under `lww` it may
have the stamp of any of them. A touch that reports success extends the values that it must have
read. Then:

    every read        returns no value twice, and none that has certainly expired
    a complete read   returns each acknowledged value, unless it may have expired or been replaced
    converged owners  hold no value that an acknowledged write replaced

A read is complete if it covers every copy. Times are virtual, with margins for the clocks' errors.
"""

from dataclasses import dataclass, field
from typing import NamedTuple

from dynamo.config import ConflictRule
from dynamo.records.idempotency import is_keyed
from dynamo.testing.checkers.guarantees import found_writes
from dynamo.testing.checkers.history import KeyHistory, Write
from dynamo.testing.cluster.store import Violation


class Extension(NamedTuple):
    """One attempt of a touch, whatever its result."""

    sent_ms: float
    applied_by_ms: float
    until_ms: float


@dataclass(slots=True)
class Lifetime:
    """What is known of one write."""

    write: Write
    untouched_until_ms: float
    """The earliest expiry that an attempt can have."""
    expires_by_ms: float = 0.0
    """The latest."""
    touched_until_ms: float = 0.0
    stamps: list[int] = field(default_factory=list)
    """One for each attempt."""
    is_acknowledged: bool = False
    has_quorum: bool = False
    """Whether the table's W owners acknowledged it, so that every touch reads it."""
    is_repeated_late: bool = False
    """Whether an attempt may arrive after the tombstone of an earlier one was collected."""

    @property
    def alive_until_ms(self) -> float:
        return max(self.untouched_until_ms, self.touched_until_ms)


class ExpiringHistory(KeyHistory):
    """The writes and touches of one item, which one client sends."""

    def __init__(self, table: int, rule: ConflictRule, key: bytes, sort_key: bytes) -> None:
        super().__init__(table, rule, key, sort_key)
        self.lifetimes: list[Lifetime] = []
        self.extensions: list[Extension] = []
        """In the order of sending."""
        self.maybe_replaced = 0
        """The writes that the context of any other may cover."""
        self.steps: list[str] = []
        """The item's requests and responses, for the report of a violation."""

    def select_maybe_expired(self, now_ms: float) -> int:
        """Return the writes that some replica may hide, although its context covers them."""
        return sum(each.write.bit for each in self.lifetimes if each.untouched_until_ms <= now_ms)

    def record_touch(
        self, began_ms: float, cutoff_ms: float, until_ms: float, *, was_hinted: bool
    ) -> None:
        """Record a touch that found a value. It skips those that expire by `cutoff_ms`."""
        values = [each for each in self.lifetimes if each.write.visible_payload is not None]
        values = [each for each in values if self._find_gone_ms(each) > began_ms]
        if not values:
            raise self._violation("a touch found a value, but all have expired")
        for each in values:
            is_read = each.has_quorum and not was_hinted and each.untouched_until_ms > cutoff_ms
            if is_read or len(values) == 1:
                each.is_acknowledged = True
                each.touched_until_ms = max(each.touched_until_ms, until_ms)

    def check_read(
        self,
        payloads: tuple[bytes, ...],
        began_ms: float,
        now_ms: float,
        where: str,
        *,
        is_complete: bool,
    ) -> int:
        """Return the set of writes that a read returned. Raises Violation."""
        try:
            found = found_writes(self, payloads, where)
        except Violation as error:
            raise self._violation(str(error)) from None
        for each in self.lifetimes:
            if each.write.bit & found and began_ms > self._find_gone_ms(each):
                raise self._violation(f"{where} shows #{each.write.number}, which has expired")
        if is_complete and (lost := self._list_lost(found, now_ms)):
            raise self._violation(f"{where} lacks acknowledged #{lost[0].write.number}")
        return found

    def check_converged(self, payloads: tuple[bytes, ...], now_ms: float, where: str) -> None:
        """Check an owner's values once all owners agree. Raises Violation."""
        found = self.check_read(payloads, now_ms, now_ms, where, is_complete=True)
        for each in self.lifetimes:
            if each.write.bit & found and self._is_replaced(each):
                raise self._violation(f"{where} shows #{each.write.number}, which was replaced")

    def _list_lost(self, found: int, now_ms: float) -> list[Lifetime]:
        if self.rule != "lww":
            kept = found | self.maybe_replaced
            missing = [each for each in self.lifetimes if not each.write.bit & kept]
            return [each for each in missing if _is_owed(each, now_ms)]
        winners = self._list_possible_winners()
        acknowledged = [each for each in winners if each.is_acknowledged]
        if found:
            return [] if any(each.write.bit & found for each in winners) else acknowledged
        # Among several, a touch may have extended one that then lost.
        ends = [it.untouched_until_ms if winners[1:] else it.alive_until_ms for it in winners]
        has_delete = any(each.write.payload is None for each in winners)
        return [] if has_delete or min(ends, default=0.0) <= now_ms else acknowledged

    def _list_possible_winners(self) -> list[Lifetime]:
        """Return the writes that no acknowledged one certainly beats under `lww`."""
        least = max((min(it.stamps) for it in self.lifetimes if it.is_acknowledged), default=0)
        return [each for each in self.lifetimes if max(each.stamps) >= least]

    def _is_replaced(self, lifetime: Lifetime) -> bool:
        """A repeat with an idempotency key may count as a new write.

        See design/retries.md#idempotency-keys.
        """
        write = lifetime.write
        may_be_new = lifetime.is_repeated_late or (self.rule != "siblings" and lifetime.stamps[1:])
        if is_keyed(write.operation) and may_be_new:
            return False
        successors = [each.write for each in self.lifetimes if each.is_acknowledged]
        return any(each.replaces & write.bit for each in successors)

    def _find_gone_ms(self, lifetime: Lifetime) -> float:
        """Return when a value has certainly expired. A document's entries extend each other."""
        if self.rule == "crdt":
            ends = [each.expires_by_ms for each in self.lifetimes]
            return max(ends + [each.until_ms for each in self.extensions])
        gone_ms = lifetime.expires_by_ms
        for sent_ms, applied_by_ms, until_ms in self.extensions:
            if lifetime.write.invoked_ms <= applied_by_ms and sent_ms <= gone_ms:
                gone_ms = max(gone_ms, until_ms)
        return gone_ms

    def _violation(self, problem: str) -> Violation:
        return Violation("\n    ".join([f"{self.rule} item {self.name}: {problem}", *self.steps]))


def _is_owed(lifetime: Lifetime, now_ms: float) -> bool:
    has_value = lifetime.write.visible_payload is not None
    return has_value and lifetime.is_acknowledged and now_ms < lifetime.alive_until_ms
