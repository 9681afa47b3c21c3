"""The injected state of every link. By default, all clients count as one endpoint, `clients`."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

from dynamo_bench.harness.network.flow import LinkState

CLIENTS = "clients"
SLOW_DELAY_S = 0.08
"""The one-way delay of a slow node's links."""


class NetworkConditions:
    """One LinkState per ordered pair of endpoints. Call `changed` after modifying any."""

    def __init__(self, nodes: Iterable[str]) -> None:
        self._nodes = (*nodes, CLIENTS)
        self._links = {(a, b): LinkState() for a in self._nodes for b in self._nodes if a != b}
        self.changed: Callable[[], None] = lambda: None
        self.endpoints: dict[str, str] = {}
        """The endpoints of the clients that are exceptions, by the name in their handshake."""
        self._isolated: set[str] = set()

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

    @contextmanager
    def isolate(self, endpoint: str) -> Iterator[None]:
        """Hold all links of an endpoint, even if `clear` ends other faults meanwhile."""
        links = [link for pair, link in self._links.items() if endpoint in pair]
        self._isolated.add(endpoint)
        for link in links:
            link.held = True
        self.changed()
        try:
            yield
        finally:
            self._isolated.remove(endpoint)
            for link in links:
                link.held = False
            self.changed()

    def clear(self) -> None:
        for pair, link in self._links.items():
            if self._isolated.isdisjoint(pair):
                link.clear()
        self.changed()

    @property
    def is_clear(self) -> bool:
        return all(link.is_clear for link in self._links.values())
