"""Persist the boots seen of each peer, to detect disks that were rolled back.

A node on a restored disk image would reuse dots. Its peers report a later boot in the handshake,
and it restarts as a new incarnation. The rules are in `dynamo.repair.recovery.rollback_detection`.
"""

from collections.abc import Iterable

from dynamo.repair.recovery.rollback_detection import (
    decode_known_boots,
    encode_known_boots,
    observe_boot,
)
from dynamo.storage.port import Engine
from dynamo.wire.handshake import Hello, Start, fit_starts

_META_NAME = "starts of peers"


class PeerBoots:
    """Known boots by node name."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._known = decode_known_boots(engine.get_meta(_META_NAME))

    def later_boot(self, hello: Hello) -> int | None:
        """Return a boot number above the peer's if its disk was rolled back, otherwise None."""
        known = self._known.get(hello.name)
        if known is None or not known.is_rolled_back(
            hello.incarnation, hello.boot, hello.boot_history
        ):
            return None
        return max(known.number, hello.boot + 1)

    def has_met(self, peer: str) -> bool:
        """Return whether a start of this peer is on record."""
        return peer in self._known

    def is_new_disk(self, hello: Hello) -> bool:
        """Return whether the peer's name was last seen with another incarnation."""
        known = self._known.get(hello.name)
        return known is not None and known.incarnation != hello.incarnation

    def list_incarnations(self) -> list[str]:
        """Return the present and former incarnations of all peers."""
        return [each for at in self._known.values() for each in (at.incarnation, *at.former)]

    def list_starts(self, peers: Iterable[str]) -> tuple[Start, ...]:
        """Return the latest starts of as many of these peers as a handshake can list."""
        known = self._known
        names = (name for name in dict.fromkeys(peers) if name in known)
        return fit_starts((name, known[name].incarnation, known[name].number) for name in names)

    def remember(self, hello: Hello) -> bool:
        """Record the boot with the next log group. Return False if it shows a rollback."""
        known = self._known.get(hello.name)
        updated = observe_boot(known, hello.incarnation, hello.boot, hello.boot_history)
        if updated is None:
            return False
        if updated != known:
            self._known[hello.name] = updated
            self._engine.put_meta(_META_NAME, encode_known_boots(self._known), None)
        return True
