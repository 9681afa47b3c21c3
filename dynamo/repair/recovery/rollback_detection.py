"""Detects a peer that restarted from an old disk image and would reissue dots.

Each node remembers the latest boot of its peers. A handshake reveals a rollback if it has:

  - an incarnation that has since been replaced;
  - a lower boot count, or the same count with a different start time;
  - a boot history that lists the remembered count with a different start time.

Incarnations are compared only for equality, because a replacement disk may have been initialized
under a wrong clock.

See design/repair.md#rolled-back-disks.
"""

from typing import NamedTuple

import msgpack

FORMER_MAX = 16
"""Replaced incarnations remembered per peer. The oldest is dropped first."""

BOOT_HISTORY_MAX = 256
"""Starts that a node lists in its handshake. Raising it detects a rolled-back disk after more
restarts in isolation; each start takes 9 bytes of the 8 KiB handshake."""

STARTED_BITS = 40
"""Low bits of a boot number, which hold the start time. The high bits are the boot count."""


def start_number(epoch: int, wall_ms: int) -> int:
    """Return a boot number, which increases with each boot of one disk."""
    return epoch << STARTED_BITS | wall_ms & (1 << STARTED_BITS) - 1


class KnownBoots(NamedTuple):
    """One peer's latest boot and its replaced incarnations."""

    incarnation: str
    number: int
    """The highest `Boot.number` seen for this incarnation."""
    former: tuple[str, ...] = ()

    def is_rolled_back(self, incarnation: str, number: int, history: tuple[int, ...] = ()) -> bool:
        """Return whether this start is that of a rolled-back disk.

        `history` lists the disk's earlier starts. Only a conflicting entry is evidence. A missing
        one is not, because the first release does not record its starts
        (design/repair.md#rolled-back-disks).
        """
        if incarnation != self.incarnation:
            return incarnation in self.former
        if _boot_count(number) <= _boot_count(self.number):
            return number != self.number
        return any(
            each != self.number and _boot_count(each) == _boot_count(self.number)
            for each in history
        )

    def after(self, incarnation: str, number: int) -> KnownBoots:
        """Return the state after a valid boot."""
        assert not self.is_rolled_back(incarnation, number), "rolled-back boot"
        if incarnation == self.incarnation:
            return self._replace(number=number)
        return KnownBoots(incarnation, number, (*self.former, self.incarnation)[-FORMER_MAX:])


def _boot_count(number: int) -> int:
    return number >> STARTED_BITS


def encode_known_boots(by_peer: dict[str, KnownBoots]) -> bytes:
    packed: bytes = msgpack.packb({name: tuple(known) for name, known in by_peer.items()})
    return packed


def decode_known_boots(value: bytes | None) -> dict[str, KnownBoots]:
    if not value:
        return {}
    found = msgpack.unpackb(value, use_list=False)
    return {name: KnownBoots(*known) for name, known in found.items()}
