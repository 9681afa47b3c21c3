"""Decides a node's identity at startup from the state of its disk.

    disk state                 incarnation   boot count   forgotten dots   readable partitions
    empty, bootstrap           new           1            none             all
    empty                      new           1            none             none: rebuild
    corrupt or rolled back     new           +1           none             none: rebuild
    unclean stop               same          +1           all so far       unchanged
    clean stop                 same          +1           unchanged        unchanged

The result must be durable before the node sends anything, so that no dot is issued twice.
"""

from collections.abc import Callable
from typing import NamedTuple

import msgpack

from dynamo.errors import CorruptData
from dynamo.model.types import PartitionId
from dynamo.repair.recovery.rebuild import MISSING, decode_partitions, encode_partitions
from dynamo.repair.recovery.reverted_disks import BOOTSTRAPPED_AGAIN, REVERTED, encode_reverted
from dynamo.repair.recovery.rollback_detection import BOOT_HISTORY_MAX, start_number

IDENTITY = "identity"
"""Metadata name of (incarnation, boot count, newest unclean boot count)."""
BOOT_HISTORY = "boot history"
"""Meta name of the incarnation and the numbers of its most recent starts."""
ROLLED_BACK = "rolled back"
"""Set when a peer reports that this disk was rolled back."""
BY_BOOTSTRAP = b"bootstrap"
"""The value of ROLLED_BACK if the disk is no snapshot, but a replacement that was bootstrapped."""
FOUNDER = "founding incarnation"
"""The incarnation whose empty store counted as complete, if there was one."""

FORGOT = "dropped records"
"""Set when the node has issued dots that are not in its records, because it dropped a partition or
coordinated as a non-owner. The next boot then counts as unclean."""

INCARNATION_DIGITS = 9


class DiskState(NamedTuple):
    """The state of the store at startup."""

    fresh: bool
    clean: bool
    """Whether the last run stopped cleanly without setting `FORGOT`."""
    damaged: bool
    identity: bytes | None
    missing: bytes | None
    rolled_back: bool
    history: bytes | None = None
    is_bootstrapped_again: bool = False
    """Whether that is the cause of `rolled_back`."""


class Boot(NamedTuple):
    """The node's identity for this run."""

    incarnation: str
    boot_count: int
    unclean_boot: int
    missing: frozenset[PartitionId]
    wall_ms: int = 0
    history: tuple[int, ...] = ()
    """Numbers of this incarnation's earlier starts, oldest first. It may have gaps."""
    image: frozenset[PartitionId] | None = None
    """After a rollback without damage: the partitions that the disk had in full."""
    is_founding: bool = False
    is_bootstrapped_again: bool = False
    """Whether `image` is a replacement disk that was bootstrapped."""

    @property
    def number(self) -> int:
        """The boot number that peers store for rollback detection."""
        return start_number(self.boot_count, self.wall_ms)

    def meta(self) -> dict[str, bytes]:
        """Return the metadata to persist before serving."""
        identity = msgpack.packb((self.incarnation, self.boot_count, self.unclean_boot))
        missing = encode_partitions(tuple(sorted(self.missing)))
        starts = (*self.history, self.number)[-BOOT_HISTORY_MAX:]
        image = self.image
        incarnation = self.incarnation.encode()
        return {
            **({} if image is None else {REVERTED: encode_reverted(self.incarnation, image)}),
            **({FOUNDER: incarnation} if self.is_founding else {}),
            **({BOOTSTRAPPED_AGAIN: incarnation} if self.is_bootstrapped_again else {}),
            IDENTITY: identity,
            MISSING: missing,
            ROLLED_BACK: b"",
            FORGOT: b"",
            # After the identity, so the history never lists a count that a later start reuses.
            BOOT_HISTORY: msgpack.packb((self.incarnation, starts)),
        }


def boot(disk: DiskState, owned: tuple[PartitionId, ...], bootstrap: bool, wall_ms: int) -> Boot:
    """Choose the identity for this run; see the module's table."""
    incarnation, boot_count, unclean = decode_identity(disk.identity)
    if disk.fresh and bootstrap:
        return Boot(_new_incarnation(wall_ms), 1, 0, frozenset(), wall_ms, is_founding=True)
    missing = decode_partitions(disk.missing or b"")
    if disk.fresh or disk.damaged or disk.rolled_back or not incarnation:
        image = frozenset(owned) - missing if disk.rolled_back and not disk.damaged else None
        return Boot(
            _new_incarnation(wall_ms),
            boot_count + 1,
            0,
            frozenset(owned),
            wall_ms,
            image=image,
            is_bootstrapped_again=disk.is_bootstrapped_again,
        )
    unclean = unclean if disk.clean else boot_count + 1
    history = _decode_history(disk.history, incarnation)
    return Boot(incarnation, boot_count + 1, unclean, missing, wall_ms, history)


def read_disk_state(
    get_meta: Callable[[str], bytes | None], *, fresh: bool, clean: bool, damaged: bool
) -> DiskState:
    """Combine the result of the engine's recovery with the stored metadata."""
    return DiskState(
        fresh,
        clean and not get_meta(FORGOT),
        damaged,
        get_meta(IDENTITY),
        get_meta(MISSING),
        bool(get_meta(ROLLED_BACK)),
        read_boot_history(get_meta),
        is_bootstrapped_again=get_meta(ROLLED_BACK) == BY_BOOTSTRAP,
    )


def read_boot_history(get_meta: Callable[[str], bytes | None]) -> bytes | None:
    """Return the stored history, or None if it is corrupt: that is no reason to discard a store."""
    try:
        return get_meta(BOOT_HISTORY)
    except CorruptData:
        return None


def is_founder(get_meta: Callable[[str], bytes | None], incarnation: str) -> bool:
    """Return whether this incarnation was bootstrapped. Corrupt metadata counts as no."""
    try:
        return get_meta(FOUNDER) == incarnation.encode()
    except CorruptData:
        return False


def _decode_history(data: bytes | None, incarnation: str) -> tuple[int, ...]:
    if not data:
        return ()
    recorded_by, starts = msgpack.unpackb(data)
    return tuple(starts) if recorded_by == incarnation else ()


def decode_identity(data: bytes | None) -> tuple[str, int, int]:
    """Decode the value of IDENTITY."""
    if data is None:
        return "", 0, 0
    incarnation, boot_count, unclean = msgpack.unpackb(data)
    return incarnation, boot_count, unclean


def _new_incarnation(wall_ms: int) -> str:
    """Return the creation time in fixed-width base 36, which sorts by time."""
    digits = ""
    for _ in range(INCARNATION_DIGITS):
        wall_ms, digit = divmod(wall_ms, 36)
        digits = "0123456789abcdefghijklmnopqrstuvwxyz"[digit] + digits
    return digits
