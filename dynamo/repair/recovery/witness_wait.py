"""A restarted node's wait for the peers that could report its disk as rolled back.

The first peer to accept the node may have been away since the image was taken. The node therefore
casts no vote until each witness has accepted it or has proved unreachable.

See design/repair.md#rolled-back-disks.
"""

from collections.abc import Callable, Iterable

from dynamo.component import Component
from dynamo.messages.events import Effect
from dynamo.model.types import NodeId


class WitnessWait(Component):
    """It outlives the kernels."""

    def __init__(self, timeout_ms: float) -> None:
        self.awaited: set[NodeId] = set()
        self.on_confirmed: Callable[[], None]
        """Called when a peer has accepted this start and none is awaited."""
        self.extension_ms = 0
        """Added to the timeout once a witness has refused this start for the time being."""
        self._is_accepted = False
        self._timeout_ms = timeout_ms
        self._until_ms = 0.0

    def record_acceptance(self, peer: NodeId) -> None:
        """Record a message from a peer, which it sends only after it has accepted this start."""
        self._is_accepted = True
        self.stop_awaiting([peer])

    def stop_awaiting(self, peers: Iterable[NodeId]) -> None:
        """Record that dialing these peers has failed, or has brought no report of a rollback."""
        self.awaited.difference_update(peers)
        if self._is_accepted and not self.awaited:
            self.on_confirmed()

    def deadline(self) -> float | None:
        return self._until_ms + self.extension_ms if self.awaited else None

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        self._until_ms = self._until_ms or now_ms + self._timeout_ms
        if self.awaited and now_ms >= self._until_ms + self.extension_ms:
            self.stop_awaiting(list(self.awaited))
        return []
