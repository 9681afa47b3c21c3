"""The injected state of every link. By default, all clients count as one endpoint, `clients`."""

from collections.abc import Callable, Iterable

from dynamo_bench.chaos.network.flow import LinkState

CLIENTS = "clients"


class NetworkConditions:
    """One LinkState per ordered pair of endpoints. Call `changed` after modifying any."""

    def __init__(self, nodes: Iterable[str]) -> None:
        self._nodes = (*nodes, CLIENTS)
        self._links = {(a, b): LinkState() for a in self._nodes for b in self._nodes if a != b}
        self.changed: Callable[[], None] = lambda: None
        self.endpoints: dict[str, str] = {}
        """The endpoints of the clients that are exceptions, by the name in their handshake."""

    def link(self, sender: str, receiver: str) -> LinkState:
        """Return the state of one direction; links of unknown endpoints are always healthy."""
        return self._links.get((sender, receiver)) or LinkState()

    def between(self, node: str, others: Iterable[str]) -> list[LinkState]:
        """Return the links in both directions."""
        others = tuple(others)
        return [*self.inbound(node, others), *self.outbound(node, others)]

    def inbound(self, node: str, others: Iterable[str]) -> list[LinkState]:
        return [self.link(other, node) for other in others]

    def outbound(self, node: str, others: Iterable[str]) -> list[LinkState]:
        return [self.link(node, other) for other in others]

    def clear(self) -> None:
        for link in self._links.values():
            link.clear()
        self.changed()

    @property
    def is_clear(self) -> bool:
        return all(link.is_clear for link in self._links.values())
