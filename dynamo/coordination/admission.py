"""Admission: how many client operations a node works on at once, in all and per client."""

from typing import Final

from dynamo.errors import Code, Failure
from dynamo.messages.events import Source

RETRY_AFTER_MS: Final = 50


class AdmissionControl:
    """Counts operations in; at a bound the answer is `Overloaded`, at once. A shut gate lets
    nobody in any more: the node is stopping, another may be asked."""

    __slots__ = ("_is_shut", "_me", "_most", "_most_each", "_of", "inside")

    def __init__(self, most: int, most_each: int, me: Source = "") -> None:  # type: ignore[assignment]
        """`me`: who asks for the items of all clients' batches, which are counted there by client
        (dynamo.coordination.batch)."""
        self._most, self._most_each, self._me = most, most_each, me
        self._of: dict[Source, int] = {}
        self._is_shut = False
        self.inside = 0

    def enter(self, source: Source) -> Failure | None:
        """Let an operation of `source` in, or say why not."""
        mine = self._of.get(source, 0)
        if self.inside >= self._most:
            if self._is_shut:
                return Failure(Code.NOT_SERVING, "this node is stopping")
            return _full(f"{self.inside} operations in flight at this node")
        if mine >= self._most_each and source != self._me:
            return _full(f"{mine} operations in flight from this client")
        self._of[source] = mine + 1
        self.inside += 1
        return None

    def shut(self) -> None:
        """Let nobody in from now on."""
        self._is_shut, self._most = True, 0

    def leave(self, source: Source, operations: int = 1) -> None:
        """So many operations that were let in have been answered."""
        self.inside -= operations
        mine = self._of[source] - operations
        if mine:
            self._of[source] = mine
        else:
            del self._of[source]


def _full(message: str) -> Failure:
    return Failure(Code.OVERLOADED, message, retry_after_ms=RETRY_AFTER_MS)
