"""What a read of all copies of an item may return. It uses none of the store's code.

Each write has a value of its own, so a read is a list of write numbers.
"""

from typing import NamedTuple


class Promise(NamedTuple):
    """An acknowledged put, change or touch keeps a value until a time."""

    stamp: tuple
    """That of the latest attempt that its coordinator had."""
    until_ms: int
    is_remote: bool = False
    """A change extends a document's entries even if its coordinator lacks them."""


class Write(NamedTuple):
    action: str
    """`put`; `delete` of the item; or `remove` of the entries at a path."""
    has_ttl: bool
    has_key: bool
    context: bytes
    replaces: frozenset
    """The numbers of the writes that its context covers."""
    first_stamp: int
    sent: int = 0
    stamps: tuple = ()
    """For each applied attempt, the stamps of its value and of its id."""
    promises: frozenset = frozenset()
    gone_from_ms: int = 0
    is_ruled_out: bool = False
    """An outcome lookup has reported it as not applied."""

    is_reapplied: bool = False
    """A node that had removed its key and forgotten it applied a repeat. A node that remembers
    the key may still discard that as a duplicate, so it carries no promise."""

    def is_retry_forgotten(self, watermark):
        stamps = self.first_stamp, *[stamp for _, stamp in self.stamps]
        return self.sent > 1 and min(stamps) <= watermark


def check_read(kind, writes, read, now_ms, watermark):
    """Return what is wrong with a read, or None. Ids up to `watermark` may be forgotten."""
    for number, write in enumerate(writes):
        others = [other for other in writes if other is not write and other.stamps]
        count = read.count(number)
        if not write.stamps:
            if count:
                return "a refused write is readable"
            continue
        rival = max([max(other.stamps) for other in others], default=())
        if kind in ("lww", "register"):
            is_replaced = kind == "lww" and rival > max(write.stamps)
            promises = [each for each in write.promises if each.stamp > rival]
        else:
            is_replaced = any(number in other.replaces for other in others)
            promises = [] if is_replaced else write.promises
        if any(other.action == "delete" for other in others):
            promises = [each for each in promises if not each.is_remote]
        if not count and any(now_ms < each.until_ms for each in promises):
            return "an acknowledged value is lost"
        together = [write] if kind in ("siblings", "lww") else writes  # a document expires whole
        if count and now_ms >= max(each.gone_from_ms for each in together):
            return "an expired value is readable"
        if write.is_retry_forgotten(watermark):
            continue  # beyond the deduplication window, a retry may take effect again
        if count > 1:
            return "a value is read twice"
        # A set orders its elements by stamp, so a repeat with a new one counts as a later add.
        if (
            count
            and is_replaced
            and not (kind == "set" and write.has_key and len(write.stamps) > 1)
        ):
            return "an overwritten or deleted value is readable"
        if write.is_ruled_out and (not write.has_key or write.first_stamp > watermark):
            return "a write that was ruled out is applied"
    return "two values are read" if kind == "lww" and len(read) > 1 else None
