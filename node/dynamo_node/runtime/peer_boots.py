"""The starts of each peer that this node has met, kept durably.

A disk that comes back from the past (a restored image, a swapped cable) would issue its dots again.
Its peers remember a later start and say so at the handshake; it then starts as a new incarnation.
The rules are in `dynamo.repair.recovery.rollback_detection`.
"""

from dynamo.repair.recovery.rollback_detection import decode_lives, encode_lives, met
from dynamo.storage.port import Engine
from dynamo.wire.handshake import Hello

_NAME = "starts of peers"


class PeerBoots:
    """Starts by node name."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._known = decode_lives(engine.get_meta(_NAME))

    def above(self, hello: Hello) -> int | None:
        """A start number above this one if it is that of an old copy, else None."""
        known = self._known.get(hello.name)
        if known is None or not known.shows_old_copy(
            hello.incarnation, hello.boot, hello.boot_history
        ):
            return None
        return max(known.number, hello.boot + 1)

    def remember(self, hello: Hello) -> bool:
        """Whether this start is no old copy; it is durable with the next log group."""
        known = self._known.get(hello.name)
        now_known = met(known, hello.incarnation, hello.boot, hello.boot_history)
        if now_known is None:
            return False
        if now_known != known:
            self._known[hello.name] = now_known
            self._engine.put_meta(_NAME, encode_lives(self._known), None)
        return True
